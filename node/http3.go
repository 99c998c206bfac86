package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"syscall"
	"time"

	"github.com/quic-go/quic-go"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/downstream/connserver"
	"github.com/pyserve/pyserve/node/downstream/http3conn"
	"github.com/pyserve/pyserve/node/downstream/listener"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// altSvcAge is the max age of the Alt-Svc advertisement. Every response renews it.
const altSvcAge = time.Hour

// bindHTTP3 opens a listener's UDP port, or reuses the live one, and advertises it.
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
	same, other := c.openHTTP3(at)
	ctx, cancel := context.WithTimeout(context.Background(), bindTimeout)
	defer cancel()
	p := s.port
	bound, err := listener.BindHTTP3(ctx, at, listener.HTTP3Options{
		Server: connserver.New(c.proxy, p), TLS: p.http3TLS, Config: c.quicConfig,
		CloseAfterResponse: c.Draining, Keys: c.quicKeys, ServerID: c.serverID, Logger: c.logger, Limit: c.limit,
		Inherited: c.inherited.takeUDP(s.name, p.address), Replaces: same, SharePortWith: other,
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

// openHTTP3 looks up the open HTTP/3 listeners, including draining ones. same is bound to at, and other to
// the same port on a different address. Either may be nil.
func (n *Node) openHTTP3(at *net.TCPAddr) (same, other *listener.HTTP3) {
	n.http3 = slices.DeleteFunc(n.http3, (*listener.HTTP3).IsClosed)
	for _, h := range n.http3 {
		if h.Address() == at.String() {
			same = h
		} else if h.Socket().LocalAddr().(*net.UDPAddr).Port == at.Port {
			other = h
		}
	}
	return same, other
}

// onPort returns the listener on a port, or nil.
func (g *Generation) onPort(p *port) *service {
	if g != nil {
		for _, s := range g.services {
			if s.port == p {
				return s
			}
		}
	}
	return nil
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

func (n *Node) quicConfig() *quic.Config {
	_, idle := n.proxy.ClientTimeouts()
	return http3conn.Config(idle)
}

func (n *Node) quicKeys() listener.QUICKeys {
	reset, token := n.certificates.QUICKeys()
	return listener.QUICKeys{Reset: reset, Token: token}
}

// startHTTP3 starts a generation's new HTTP/3 listeners. It must run before the generation is visible to
// other goroutines. A listener that fails to start has no HTTP/3 until retryHTTP3 succeeds.
func (n *Node) startHTTP3(g *Generation) {
	var failure *http3Failure
	for _, s := range g.services {
		if !s.http3Bound {
			continue
		}
		if err := s.http3.Start(); err != nil {
			text := fmt.Sprintf("no HTTP/3 at %s, retrying every %v: %v", s.http3.Address(), cleanInterval, err)
			if before := n.http3Failure.Load(); before == nil || before.text != text {
				n.logger.Error("cannot accept HTTP/3 connections; retrying", "listen", s.http3.Address(), "error", err)
			}
			failure = &http3Failure{text, s.http3.Address()}
			s.http3.StopAccepting()
			s.http3.Close() // Start's error is already reported
			s.http3 = nil
			s.withdrawHTTP3(n.live.Load().onPort(s.port))
			continue
		}
		n.http3 = append(n.http3, s.http3)
		n.logger.Info("listening for HTTP/3", "address", s.http3.Address(), "listener", model.ShownListener(s.name),
			"quic_server_id", fmt.Sprintf("%x", n.serverID))
	}
	n.http3Failure.Store(failure)
}

// http3Failure records why HTTP/3 failed to start on a live listener.
type http3Failure struct{ text, address string }

// HTTP3Failure returns the reason HTTP/3 failed to start on a live listener, or "".
func (n *Node) HTTP3Failure() string {
	if failure := n.http3Failure.Load(); failure != nil {
		return failure.text
	}
	return ""
}

// retryHTTP3 reapplies the live config if HTTP/3 failed to start. This opens the missing sockets and changes
// nothing else.
func (n *Node) retryHTTP3() {
	failure := n.http3Failure.Load()
	if failure == nil {
		return
	}
	// A large config takes seconds to compile, so first check that the port is free.
	free, err := net.ListenPacket("udp", failure.address)
	if err != nil {
		n.logger.Debug("cannot open the port for HTTP/3", "error", err)
		return
	}
	free.Close()
	n.mu.Lock()
	defer n.mu.Unlock()
	live := n.live.Load()
	if live == nil || n.prepared != nil || n.stopping.Load() {
		return
	}
	g, err := n.compile(live.release, live.bundle)
	if err != nil {
		n.logger.Debug("cannot open the port for HTTP/3", "error", err)
		return
	}
	n.serve(g)
}

// endHTTP3 drains old's HTTP/3 connections in the background, unless g has taken them over. It must be called
// before the old generation is unpinned, and with mu held so that Stop does not miss it.
func (n *Node) endHTTP3(old *service, g *Generation) {
	now := g.onPort(old.port)
	if old.http3 == nil || now != nil && now.http3 == old.http3 {
		return
	}
	old.http3.StopAccepting()
	unpin := func() {}
	if now == nil { // pin the generation, as drainOldPort does
		old.generation.pin()
		unpin = old.generation.unpin
	}
	n.oldListeners.Go(func() {
		defer unpin()
		if err := old.http3.Drain(n.lifetime); err != nil {
			n.logger.Info("closed the remaining HTTP/3 connections of an old listener", "address", old.http3.Address(), "error", err)
		}
	})
}
