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

// Options of a Server. All are required.
type Options struct {
	Proxy *proxy.Proxy
	// Provides the table for each request.
	Source proxy.Source
	// Watches the connections.
	*deadline.Sweeper
	// If it is set, responses say that the connection closes.
	Leaving *atomic.Bool
	// Called when a connection has ended, or when a tunnel owns it.
	Ended func()
	// Serves a client that speaks HTTP/2 without TLS, until the connection ends. r has what it sends.
	ServeHTTP2 func(nc net.Conn, r io.Reader, client netip.Addr, stale func() bool)
}

// Server serves the HTTP/1 connections of a listener. Its methods may be called concurrently.
type Server struct {
	Options
	inputs  sync.Pool // of input
	numbers atomic.Uint32
}

func New(o Options) *Server {
	return &Server{Options: o, inputs: sync.Pool{New: func() any { return newInput(o.Proxy) }}}
}

// Serve serves HTTP/1 on nc, in the caller's goroutine, until the connection ends or a tunnel owns it. tcp is the connection below
// TLS, or nc itself; nil if nc is not TCP. client is the client's address. stale is called before each response; if it returns true, the response
// closes the connection. Nil: never.
//
// Serve also returns when an idle connection needs no goroutine. wake is not nil then: call it when there is data to read, or
// earlier. It continues to serve the connection, and returns true if it has to be called again.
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
