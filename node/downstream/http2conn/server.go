package http2conn

import (
	"crypto/tls"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"

	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/wire/http2"
)

// Server serves the HTTP/2 connections of a listener. Its methods may be called concurrently.
type Server struct {
	*deadline.Sweeper
	proxy   *proxy.Proxy
	source  proxy.Source
	leaving *atomic.Bool
	numbers atomic.Uint32
	streams sync.Pool // of stream
	memory  sync.Pool // of http2.Stream
	workers http2.Workers

	// mu guards conns.
	mu    sync.Mutex
	conns map[*conn]struct{}
}

// NewServer returns a server. The sweeper watches its connections. If leaving is set, responses end their connection.
func NewServer(p *proxy.Proxy, source proxy.Source, s *deadline.Sweeper, leaving *atomic.Bool) *Server {
	return &Server{
		Sweeper: s, proxy: p, source: source, leaving: leaving, conns: make(map[*conn]struct{}),
		streams: sync.Pool{New: func() any { return newStream(p) }},
	}
}

// ServeTLS serves a connection until it ends, and closes it. stale is called before each response, concurrently; if it returns true, the
// connection ends after the streams in progress. Nil: never.
func (h *Server) ServeTLS(nc *tls.Conn, client netip.Addr, stale func() bool) {
	number := h.numbers.Add(1)
	h.proxy.Meter.AddConnections(number, 1)
	defer h.proxy.Meter.AddConnections(number, -1)
	h.Serve(nc, nc, client, stale)
}

// Serve is ServeTLS for a connection that is already counted, and whose bytes are read from r.
func (h *Server) Serve(nc net.Conn, r io.Reader, client netip.Addr, stale func() bool) {
	c := newConn(h, nc, r, client, stale)
	h.mu.Lock()
	h.conns[c] = struct{}{}
	h.workers.Keep(true)
	h.mu.Unlock()
	if h.Cutting() {
		c.cut()
	}
	c.serve()
	h.mu.Lock()
	delete(h.conns, c)
	h.workers.Keep(len(h.conns) > 0)
	h.mu.Unlock()
}

// Leave sends GOAWAY on every connection.
func (h *Server) Leave() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for c := range h.conns {
		c.GoAway()
	}
}

// Cut closes every connection.
func (h *Server) Cut() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for c := range h.conns {
		c.cut()
	}
}

// IdleConn is a connection without a request.
type IdleConn struct {
	Since int64 // by the sweeper's clock
	conn  *conn
}

// Close sends GOAWAY. It reports whether the connection was still idle.
func (c IdleConn) Close() bool { return c.conn.closeIdle() }

// IdleConns returns the connections that have been idle since latest or longer.
func (h *Server) IdleConns(latest int64) (idle []IdleConn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for c := range h.conns {
		if since, ok := c.idle(); ok && since <= latest {
			idle = append(idle, IdleConn{since, c})
		}
	}
	return idle
}
