package http1conn

import (
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// Options configures a Server. All fields are required.
type Options struct {
	Proxy *proxy.Proxy
	// Source provides the routing table for each request.
	Source proxy.Source
	// Sweeper enforces the connections' timeouts.
	*deadline.Sweeper
	// Leaving disables keep-alives while it is set.
	Leaving *atomic.Bool
	// Ended is called when a connection is closed or handed to a tunnel.
	Ended func()
	// ServeHTTP2 serves a cleartext HTTP/2 client until it disconnects. r yields the client's bytes.
	ServeHTTP2 func(nc net.Conn, r io.Reader, client netip.Addr, stale func() bool)
}

// Server serves a listener's HTTP/1 connections. It is safe for concurrent use.
type Server struct {
	Options
	inputs  sync.Pool // of *input
	numbers atomic.Uint32
}

func New(o Options) *Server {
	return &Server{Options: o, inputs: sync.Pool{New: func() any { return newInput(o.Proxy) }}}
}

// Serve serves HTTP/1 on nc until it is closed or handed to a tunnel. tcp is the underlying TCP connection,
// if any, and client is the client's address. If stale is non-nil, it is called before each response, and a
// true result closes the connection afterwards.
//
// Serve also returns, with a non-nil wake, when an idle connection releases its goroutine. Call wake when
// data arrives, or earlier. It resumes serving and returns true if it must be called again.
func (s *Server) Serve(nc net.Conn, tcp *socket.Conn, client netip.Addr, stale func() bool) (wake func() (sleeps bool)) {
	c := newConn(s, nc, tcp, client, stale)
	s.Watch(&c.Watch, c.number)
	s.Proxy.Meter.AddConnections(c.number, 1)
	if c.serve() {
		return c.serve
	}
	return nil
}

func (s *Server) headTimeout() time.Duration {
	head, _ := s.Proxy.ClientTimeouts()
	return head
}

func (s *Server) idleTimeout() time.Duration {
	_, idle := s.Proxy.ClientTimeouts()
	return idle
}
