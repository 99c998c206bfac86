package http2conn

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/wire/forwarded"
	"github.com/pyserve/pyserve/node/wire/http2"
)

// conn is a client's HTTP/2 connection.
type conn struct {
	*http2.Server
	socket socket
	server *Server
	common proxy.Connection
	stale  func() bool

	streams atomic.Int32 // requests in progress
	since   atomic.Int64 // idle since, by the sweeper's clock; valid if there are no streams
	leaving atomic.Bool  // CloseIdle was successful
}

func newConn(h *Server, nc net.Conn, r io.Reader, client netip.Addr, stale func() bool) *conn {
	_, idle := h.Proxy.ClientTimeouts()
	_, secure := nc.(*tls.Conn)
	c := &conn{server: h, stale: stale, socket: socket{Conn: nc, in: r, sweeper: h.Sweeper}}
	c.common = proxy.Connection{
		Client: forwarded.Client{Peer: client, Secure: secure, Subject: proxy.SubjectOf(nc)}, Logins: new(proxy.Logins), Source: h.Source, Clock: h.Sweeper,
	}
	c.socket.ClientConn, c.socket.Multiplexed = nc, true
	if tcp, ok := c.socket.below().(syscall.Conn); ok {
		c.socket.Counters, _ = tcp.SyscallConn() // the error is that of a closed connection
	}
	c.Server = http2.NewServer(&c.socket, &h.memory, &h.workers, idle)
	c.Owner = h.Proxy.Memory().Owner("", client)
	c.since.Store(h.Now())
	return c
}

// serve serves the connection until it ends, and closes it.
func (c *conn) serve() {
	number := c.server.Numbers.Add(1)
	c.server.Watch(&c.socket.Watch, number)
	c.Serve(c.serveStream)
	c.socket.awaitDelivery()
	c.server.Forget(&c.socket.Watch)
	c.socket.Close() // the error is that of a closed connection
	c.common.Logins.Close()
}

// close ends the stream of a request.
func (c *conn) close(s *http2.Stream) {
	s.Close()
	c.since.Store(c.server.Now())
	c.streams.Add(-1)
}

// IdleSince returns since when the connection has had no request. It reports false if there are requests, or if the client got GOAWAY.
func (c *conn) IdleSince() (since int64, ok bool) {
	since = c.since.Load()
	return since, c.streams.Load() == 0 && !c.leaving.Load()
}

// CloseIdle ends an idle connection. It reports whether the connection was idle and this was the first call.
func (c *conn) CloseIdle() bool {
	if c.streams.Load() > 0 || c.leaving.Swap(true) {
		return false
	}
	c.GoAway()
	return true
}

// Cut closes what is below TLS: the end of TLS itself would wait for a client that does not read.
func (c *conn) Cut() { c.socket.below().Close() }

// socket is the client's connection as package http2 uses it. The sweeper ends writes of which no byte leaves for deadline.StallTimeout, and follows the
// bodies of the streams by what is counted here.
type socket struct {
	net.Conn
	in io.Reader // what the client sends
	deadline.Watch
	sweeper *deadline.Sweeper
	carrier deadline.Carrier
}

func (s *socket) Read(p []byte) (int, error) {
	defer s.carrier.Reads.Add(1)
	return s.in.Read(p)
}

func (s *socket) Write(p []byte) (int, error) {
	s.carrier.Writing.Store(time.Now().UnixNano())
	defer s.carrier.Writing.Store(0)
	if !s.Arm(&s.Timer, deadline.PhaseBody, s.sweeper.After(deadline.StallTimeout)) {
		return 0, os.ErrDeadlineExceeded
	}
	defer s.Arm(&s.Timer, deadline.PhaseNone, 0)
	return s.Conn.Write(p)
}

// below returns the connection below TLS, or the connection itself.
func (s *socket) below() net.Conn {
	if secured, ok := s.Conn.(*tls.Conn); ok {
		return secured.NetConn()
	}
	return s.Conn
}

// awaitDelivery waits while a slow client reads what the kernel has for it. If the connection were closed earlier, the client's next WINDOW_UPDATE would
// cause a TCP reset, which destroys the rest.
func (s *socket) awaitDelivery() {
	var ignored [512]byte
	most := 1 << 20 // bytes; more than the window updates for everything that is left
	nc, moved := s.below(), time.Now()
	for seen := deadline.ReadTraffic(s.Counters, true); seen.Queued > 0 && time.Since(moved) < deadline.StallTimeout; {
		if nc.SetReadDeadline(time.Now().Add(deadline.Interval)) != nil {
			return
		}
		n, err := nc.Read(ignored[:])
		if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			return
		}
		if most -= n; most < 0 {
			return
		}
		now := deadline.ReadTraffic(s.Counters, true)
		if now.Sent != seen.Sent {
			moved = time.Now()
		}
		seen = now
	}
}
