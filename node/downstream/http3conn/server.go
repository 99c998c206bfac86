package http3conn

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"

	"github.com/pyserve/pyserve/node/downstream/requesthead"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/wire/forwarded"
)

// Limits of a connection.
const (
	// maxRequests is how many requests a client may have in progress on one connection. One that the client has cancelled counts until its
	// goroutine has ended.
	maxRequests = 100
	// maxUniStreams is how many unidirectional streams a client may have open. HTTP/3 needs three; the others are of unknown types.
	maxUniStreams = 8
	// maxFieldSection is the maximum size of a header section, as HTTP/3 counts it.
	maxFieldSection = requesthead.MaxSize
	// The windows for request bodies, in bytes. That of a stream grows while the backend is faster than the client. That of the connection is
	// the memory that a client can use, and more than several stalled uploads need, so that they do not delay others.
	firstWindow, maxWindow, connectionWindow = 256 << 10, 4 << 20, 32 << 20
)

// Server serves the HTTP/3 connections of a listener. Its methods may be called concurrently.
type Server struct {
	*deadline.Sweeper
	proxy   *proxy.Proxy
	source  proxy.Source
	leaving *atomic.Bool
	numbers atomic.Uint32
	readers sync.Pool // of reader
	inputs  sync.Pool // of input

	// mu guards conns.
	mu    sync.Mutex
	conns map[*conn]struct{}
}

// NewServer returns a server. The sweeper watches its requests. If leaving is set, responses end their connection.
func NewServer(p *proxy.Proxy, source proxy.Source, s *deadline.Sweeper, leaving *atomic.Bool) *Server {
	return &Server{
		Sweeper: s, proxy: p, source: source, leaving: leaving, conns: make(map[*conn]struct{}),
		readers: sync.Pool{New: func() any { return newReader() }},
		inputs:  sync.Pool{New: func() any { return newInput(p) }},
	}
}

// leastIdle is the shortest time without a packet after which a connection ends. While clients wait for a response, they send one only now and
// then, Chrome every 15 seconds.
const leastIdle = 30 * time.Second

// Config returns the settings for new connections. Those from which no packet comes for the idle time end, but not before leastIdle.
func Config(idle time.Duration) *quic.Config {
	return &quic.Config{
		MaxIdleTimeout:     max(idle, leastIdle),
		MaxIncomingStreams: maxRequests, MaxIncomingUniStreams: maxUniStreams,
		InitialStreamReceiveWindow: firstWindow, MaxStreamReceiveWindow: maxWindow,
		InitialConnectionReceiveWindow: connectionWindow, MaxConnectionReceiveWindow: connectionWindow,
	}
}

// Serve serves a connection until it ends. client is its address. stale is called before each response, concurrently; if it returns true, the
// connection ends after the requests in progress. Nil: never.
func (s *Server) Serve(q *quic.Conn, client netip.Addr, stale func() bool) {
	number := s.numbers.Add(1)
	s.proxy.Meter.AddConnections(number, 1)
	defer s.proxy.Meter.AddConnections(number, -1)
	var logins proxy.Logins
	defer logins.Close()
	c := &conn{server: s, quic: q, stale: stale, idleAt: time.Now(), common: proxy.Connection{
		Client: forwarded.Client{Peer: client, Secure: true, Subject: proxy.SubjectIn(q.ConnectionState().TLS)},
		Logins: &logins, Source: s.source, Clock: s.Sweeper,
	}}
	s.mu.Lock()
	s.conns[c] = struct{}{}
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.conns, c)
	}()
	switch {
	case s.Cutting():
		q.CloseWithError(codeNoError, "")
	case s.leaving.Load():
		c.goAway()
	}
	c.serve()
}

// Leave asks the clients of all connections to use other ones. Requests in progress are served.
func (s *Server) Leave() {
	for _, c := range s.all() {
		c.goAway()
	}
}

// Cut closes every connection.
func (s *Server) Cut() {
	for _, c := range s.all() {
		c.quic.CloseWithError(codeNoError, "")
	}
}

func (s *Server) all() []*conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	conns := make([]*conn, 0, len(s.conns))
	for c := range s.conns {
		conns = append(conns, c)
	}
	return conns
}

// IdleConn is a connection without a request.
type IdleConn struct {
	Since int64 // by the sweeper's clock
	conn  *conn
}

// Close asks the client to use another connection. It reports whether the connection was still idle.
func (c IdleConn) Close() bool {
	if _, idle := c.conn.idleSince(); !idle {
		return false
	}
	c.conn.refuse()
	return true
}

// IdleConns returns the connections that have been idle since latest or longer.
func (s *Server) IdleConns(latest int64) (idle []IdleConn) {
	for _, c := range s.all() {
		at, ok := c.idleSince()
		if since := s.Now() - int64(time.Since(at)); ok && since <= latest {
			idle = append(idle, IdleConn{since, c})
		}
	}
	return idle
}
