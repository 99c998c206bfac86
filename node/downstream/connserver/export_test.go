package connserver

import "github.com/pyserve/pyserve/node/proxy/deadline"

// OpenConnections returns the number of connections.
func (f *Server) OpenConnections() int { return f.connections() }

// IsLeaving reports whether keep-alives are disabled.
func (f *Server) IsLeaving() bool { return f.leaving.Load() }

// WatchedConnections returns the number of connections that the sweeper checks.
func (f *Server) WatchedConnections() (n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.Each(func(*deadline.Watch) { n++ })
	return n
}

// IdleHTTP1Connections returns the number of HTTP/1 connections that are known to be idle.
func (f *Server) IdleHTTP1Connections() int {
	idle, done := f.http1.IdleConns(deadline.Never)
	defer done()
	return len(idle)
}

// IdleHTTP2Connections returns the number of HTTP/2 connections without a request.
func (f *Server) IdleHTTP2Connections() int { return len(f.http2.IdleConns(deadline.Never)) }

const (
	LastRequests = lastRequests
	MinIdle      = minIdle
)
