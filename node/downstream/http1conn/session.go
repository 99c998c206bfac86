package http1conn

import (
	"net/netip"

	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// session is the state that lasts as long as a connection. It is never pooled, and it is all that a sleeping
// connection retains, so keep it small.
type session struct {
	server *Server
	socket *socket.Conn // the underlying TCP connection, or nil
	stale  func() bool
	peer   netip.Addr
	logins proxy.Logins
	number uint32
	served bool // a request arrived before the last sleep

	idleSince, idleDeadline int64 // on the sweeper's clock

	// Guarded by sleeperShard.mu.
	index    int   // position in sleeperShard.list plus one, or 0 if the session is not in the list
	retained *conn // non-nil for the first seconds of sleep; see retainConn
}

// resume continues serving a sleeping connection. It reports whether the connection is asleep again.
func (s *session) resume() (sleeps bool) {
	c, expired := s.server.sleepers.wake(s)
	if c == nil {
		c = s.server.acquireConn(s, s.socket)
	}
	if expired {
		c.end()
		c.release()
		return false
	}
	c.state = stateAsleep // the idle period continues
	c.Timer.Set(deadline.PhaseIdle, s.idleDeadline)
	return c.serve()
}
