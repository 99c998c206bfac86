// Package multiplex holds what the HTTP/2 and HTTP/3 front ends share: the set of a listener's connections, and the
// steps of a request that do not depend on the frame format.
package multiplex

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/deadline"
)

// Conn is a client connection.
type Conn interface {
	// GoAway asks the client to use another connection. Requests in progress are served.
	GoAway()
	// Cut closes the connection.
	Cut()
	// IdleSince returns when the last request ended, by the sweeper's clock. ok is false if a request is in progress or
	// the client was asked to leave.
	IdleSince() (since int64, ok bool)
	// CloseIdle starts to close the connection if it is still idle, and reports whether it was.
	CloseIdle() bool
}

// Server tracks the connections of one protocol on one listener. It is safe for concurrent use.
type Server struct {
	*deadline.Sweeper
	Proxy  *proxy.Proxy
	Source proxy.Source
	// Leaving makes each response end its connection.
	Leaving *atomic.Bool
	// Numbers spreads connections and streams over the shards of the sweeper and the metrics.
	Numbers atomic.Uint32
	// OnChange, if not nil, is called under a lock whenever the number of connections changes.
	OnChange func(connections int)

	mu    sync.Mutex // guards conns
	conns map[Conn]struct{}
}

// Track registers c while serve runs.
func (s *Server) Track(c Conn, serve func()) {
	s.update(func() { s.conns[c] = struct{}{} })
	defer s.update(func() { delete(s.conns, c) })
	if s.Cutting() {
		c.Cut()
	}
	serve()
}

func (s *Server) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conns == nil {
		s.conns = make(map[Conn]struct{})
	}
	if change(); s.OnChange != nil {
		s.OnChange(len(s.conns))
	}
}

func (s *Server) all() []Conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.conns))
}

// Leave asks all clients to use other connections.
func (s *Server) Leave() {
	for _, c := range s.all() {
		c.GoAway()
	}
}

// Cut closes all connections.
func (s *Server) Cut() {
	for _, c := range s.all() {
		c.Cut()
	}
}

// IdleConn is a connection without requests.
type IdleConn struct {
	Since int64 // by the sweeper's clock
	Close func() bool
}

// IdleConns returns the connections that have been idle since latest or earlier.
func (s *Server) IdleConns(latest int64) (idle []IdleConn) {
	for _, c := range s.all() {
		if since, ok := c.IdleSince(); ok && since <= latest {
			idle = append(idle, IdleConn{since, c.CloseIdle})
		}
	}
	return idle
}
