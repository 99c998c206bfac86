package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/quic-go/quic-go"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/certificates"
	"github.com/pyserve/pyserve/node/downstream/connserver"
	"github.com/pyserve/pyserve/node/downstream/http3conn"
	"github.com/pyserve/pyserve/node/downstream/listener"
	"github.com/pyserve/pyserve/node/proxy"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// altSvcAge is the max age of the Alt-Svc advertisement. Every response renews it.
const altSvcAge = time.Hour

// http3Listeners tracks the node's HTTP/3 listeners across generations.
type http3Listeners struct {
	logger       *slog.Logger
	proxy        *proxy.Proxy
	certificates *certificates.Store
	serverID     listener.ServerID

	open    []*listener.HTTP3            // includes draining listeners; guarded by Node.mu
	failure atomic.Pointer[http3Failure] // nil if all listeners have started
}

func (h *http3Listeners) config() *quic.Config {
	_, idle := h.proxy.ClientTimeouts()
	return http3conn.Config(idle)
}

func (h *http3Listeners) keys() listener.QUICKeys {
	reset, token := h.certificates.QUICKeys()
	return listener.QUICKeys{Reset: reset, Token: token}
}

// find looks up the open HTTP/3 listeners, including draining ones. The result same is the listener bound to
// exactly the given address; other is a listener bound to the same port on a different address. Either may be
// nil.
func (h *http3Listeners) find(at *net.TCPAddr) (same, other *listener.HTTP3) {
	h.open = slices.DeleteFunc(h.open, (*listener.HTTP3).IsClosed)
	for _, l := range h.open {
		if l.Address() == at.String() {
			same = l
		} else if l.Socket().LocalAddr().(*net.UDPAddr).Port == at.Port {
			other = l
		}
	}
	return same, other
}

// start starts g's new HTTP/3 listeners. It must run before g becomes visible to other goroutines. old is the
// generation being replaced, or nil. A listener that fails to start has no HTTP/3 until retryHTTP3 succeeds.
func (h *http3Listeners) start(g, old *Generation) {
	var failure *http3Failure
	for _, s := range g.services {
		if !s.http3Bound {
			continue
		}
		if err := s.http3.Start(); err != nil {
			text := fmt.Sprintf("HTTP/3 unavailable on %s, retrying every %v: %v", s.http3.Address(), cleanInterval, err)
			if before := h.failure.Load(); before == nil || before.text != text {
				h.logger.Error("cannot accept HTTP/3 connections; retrying", "listen", s.http3.Address(), "error", err)
			}
			failure = &http3Failure{text, s.http3.Address()}
			s.http3.StopAccepting()
			s.http3.Close() // Start's error is already reported
			s.http3 = nil
			s.withdrawHTTP3(old.onPort(s.port))
			continue
		}
		h.open = append(h.open, s.http3)
		h.logger.Info("listening for HTTP/3", "address", s.http3.Address(), "listener", model.ListenerDisplayName(s.name),
			"quic_server_id", fmt.Sprintf("%x", h.serverID))
	}
	h.failure.Store(failure)
}

// bindHTTP3 opens a listener's UDP port, or reuses the live generation's socket, and advertises the port in
// Alt-Svc.
func (c *compiler) bindHTTP3(s *service, l *resourcev1.Listener) {
	before := c.previous.onPort(s.port)
	if !l.GetHttp3() {
		s.withdrawHTTP3(before)
		return
	}
	at := s.port.Socket().Addr().(*net.TCPAddr)
	number := l.GetHttp3Port()
	if number == 0 {
		number = uint32(at.Port)
	}
	s.table.AltSvc = fmt.Sprintf("Alt-Svc: h3=\":%d\"; ma=%d\r\n", number, int(altSvcAge.Seconds()))
	if before != nil && before.http3 != nil {
		s.http3 = before.http3
		return
	}
	same, other := c.http3.find(at)
	ctx, cancel := context.WithTimeout(context.Background(), bindTimeout)
	defer cancel()
	p := s.port
	bound, err := listener.BindHTTP3(ctx, at, listener.HTTP3Options{
		Server: connserver.New(c.proxy, p), TLS: p.http3TLS, Config: c.http3.config,
		CloseAfterResponse: c.Draining, Keys: c.http3.keys, ServerID: c.http3.serverID, Logger: c.logger, Limit: c.limit,
		Inherited: c.inherited.takeUDP(s.name, p.address), Replaces: same, SharePortWith: other,
		FreeBind: p.awaitsAddress.Load(),
	})
	if err != nil {
		c.refusals.addf(http3Field(s.name), "cannot listen on UDP %s: %s", at, reasonUDP(err))
		return
	}
	s.http3, s.http3Bound = bound, true
}

// withdrawHTTP3 sends "Alt-Svc: clear" for as long as clients may cache an earlier advertisement (RFC 7838
// section 3). before is the port's previous service, or nil.
func (s *service) withdrawHTTP3(before *service) {
	s.table.AltSvc = ""
	switch {
	case before == nil || s.tls == nil:
	case before.http3 != nil:
		s.table.AltSvc, s.table.AltSvcEnd = "Alt-Svc: clear\r\n", time.Now().Add(altSvcAge)
	default: // continue any withdrawal in progress
		s.table.AltSvc, s.table.AltSvcEnd = before.table.AltSvc, before.table.AltSvcEnd
	}
}

func http3Field(name string) string {
	if name == model.ListenerName {
		return fieldHTTP3
	}
	return fieldListeners
}

func reasonUDP(err error) string {
	var errno syscall.Errno
	if errors.As(err, &errno) {
		return errno.Error()
	}
	return err.Error()
}

// http3Failure records why HTTP/3 failed to start on a live listener.
type http3Failure struct{ text, address string }

// HTTP3Failure returns the reason HTTP/3 failed to start on a live listener, or "".
func (n *Node) HTTP3Failure() string {
	if failure := n.http3.failure.Load(); failure != nil {
		return failure.text
	}
	return ""
}

// retryHTTP3 reapplies the live config if HTTP/3 failed to start. This opens the missing sockets and changes
// nothing else.
func (n *Node) retryHTTP3() {
	failure := n.http3.failure.Load()
	if failure == nil {
		return
	}
	// A large config takes seconds to compile, so first check that the port is free.
	free, err := net.ListenPacket("udp", failure.address)
	if err != nil {
		n.logger.Debug("cannot open the HTTP/3 port", "error", err)
		return
	}
	free.Close()
	n.mu.Lock()
	defer n.mu.Unlock()
	live := n.live.Load()
	if live == nil || n.prepared != nil || n.stopping.Load() {
		return
	}
	g, err := n.compile(live.release, live.bundle, false)
	if err != nil {
		n.logger.Debug("cannot open the HTTP/3 port", "error", err)
		return
	}
	n.serve(g)
}
