package http3conn

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"

	"github.com/pyserve/pyserve/node/downstream/multiplex"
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

// Server serves the HTTP/3 connections of a listener. It is safe for concurrent use.
type Server struct {
	multiplex.Server
	readers sync.Pool // of *reader
	inputs  sync.Pool // of *input
}

// NewServer returns a server. The sweeper watches its requests. If leaving is set, responses end their connection.
func NewServer(p *proxy.Proxy, source proxy.Source, s *deadline.Sweeper, leaving *atomic.Bool) *Server {
	return &Server{
		Server:  multiplex.Server{Sweeper: s, Proxy: p, Source: source, Leaving: leaving},
		readers: sync.Pool{New: func() any { return newReader() }},
		inputs:  sync.Pool{New: func() any { return &input{x: multiplex.NewExchange(p)} }},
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
	number := s.Numbers.Add(1)
	s.Proxy.Meter.AddConnections(number, 1)
	defer s.Proxy.Meter.AddConnections(number, -1)
	var logins proxy.Logins
	defer logins.Close()
	c := &conn{server: s, quic: q, stale: stale, idleAt: time.Now(), common: proxy.Connection{
		Client: forwarded.Client{Peer: client, Secure: true, Subject: proxy.SubjectIn(q.ConnectionState().TLS)},
		Logins: &logins, Source: s.Source, Clock: s.Sweeper,
	}}
	s.Track(c, func() {
		if s.Leaving.Load() {
			c.GoAway()
		}
		c.serve()
	})
}
