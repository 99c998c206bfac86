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

// altSvcAge is how long clients remember that a listener speaks HTTP/3. Every response renews it.
const altSvcAge = time.Hour

// bindHTTP3 opens the UDP port of a listener, or keeps the live one, and announces it to clients.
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
		Inherited: c.takeInheritedUDP(s.name, p.address), Replaces: same, SharePortWith: other,
	})
	if err != nil {
		c.refusals.addf(http3Field(s.name), "cannot listen on UDP %s: %s", at, reasonUDP(err))
		return
	}
	s.http3, s.http3Bound = bound, true
}

// withdrawHTTP3 makes responses say that there is no HTTP/3 any more, for as long as clients remember it (RFC 7838 section 3). before is the service that
// had the port until now, or nil.
func (s *service) withdrawHTTP3(before *service) {
	s.table.AltSvc = ""
	switch {
	case before == nil || s.tls == nil:
	case before.http3 != nil:
		s.table.AltSvc, s.table.AltSvcEnd = "Alt-Svc: clear\r\n", time.Now().Add(altSvcAge)
	default: // it may still withdraw an earlier one
		s.table.AltSvc, s.table.AltSvcEnd = before.table.AltSvc, before.table.AltSvcEnd
	}
}

// openHTTP3 returns what has the UDP port of an address, and what has its number on another address. It may be draining. Nil: there is none.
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

// startHTTP3 accepts HTTP/3 connections for the new listeners of a generation, before it is live and other goroutines read it. A listener whose start fails
// has no HTTP/3 until retryHTTP3 succeeds.
func (n *Node) startHTTP3(g *Generation) {
	var failure *http3Failure
	for _, s := range g.services {
		if !s.http3Bound {
			continue
		}
		if err := s.http3.Start(); err != nil {
			text := fmt.Sprintf("no HTTP/3 at %s, which is tried again every %v: %v", s.http3.Address(), cleanInterval, err)
			if before := n.http3Failure.Load(); before == nil || before.text != text {
				n.logger.Error("cannot accept HTTP/3 connections; trying again", "listen", s.http3.Address(), "error", err)
			}
			failure = &http3Failure{text, s.http3.Address()}
			s.http3.StopAccepting()
			s.http3.Close() // its error says no more than that of Start
			s.http3 = nil
			s.withdrawHTTP3(n.live.Load().onPort(s.port))
			continue
		}
		n.http3 = append(n.http3, s.http3)
		n.logger.Info("listening for HTTP/3", "address", s.http3.Address(), "listener", model.ShownListener(s.name), "quic_server_id", fmt.Sprintf("%x", n.serverID))
	}
	n.http3Failure.Store(failure)
}

// http3Failure says why a live listener has no HTTP/3.
type http3Failure struct{ text, address string }

// HTTP3Failure returns why a live listener has no HTTP/3 although it should, or "".
func (n *Node) HTTP3Failure() string {
	if failure := n.http3Failure.Load(); failure != nil {
		return failure.text
	}
	return ""
}

// retryHTTP3 applies the live configuration once more if HTTP/3 could not start. That opens the missing sockets and keeps everything else.
func (n *Node) retryHTTP3() {
	failure := n.http3Failure.Load()
	if failure == nil {
		return
	}
	// A large configuration takes seconds to compile, so the port has to be free first.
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

// endHTTP3 lets the HTTP/3 connections of a listener end in the background, if the live generation g does not have them. Their requests are
// served as before. It must be called with mu held, so that Stop does not miss it, and before the old generation is unpinned.
func (n *Node) endHTTP3(old *service, g *Generation) {
	now := g.onPort(old.port)
	if old.http3 == nil || now != nil && now.http3 == old.http3 {
		return
	}
	old.http3.StopAccepting()
	unpin := func() {}
	if now == nil { // as in drainOldPort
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
