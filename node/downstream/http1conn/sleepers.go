package http1conn

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/downstream/multiplex"
)

// retainConn is the idle time after which a connection that the sweeper put to sleep returns its conn struct to
// the pool. Until then, the sweeper can still recognize a client that sends frequent requests, and let the
// connection keep its goroutine.
const retainConn = 2 * time.Second

// sleepers tracks the idle connections that have no goroutine, and enforces their idle timeout in place of the
// sweeper. To close such a connection, it removes the session from the list and calls CloseRead, which makes the
// socket readable and so resumes the session.
type sleepers struct {
	closed atomic.Bool // no connection can go to sleep
	shards [16]sleeperShard
}

// sleeperShard holds the sessions whose number selects it.
type sleeperShard struct {
	mu   sync.Mutex // guards list
	list []*session
	_    [64]byte // keeps the shards on separate cache lines
}

func (all *sleepers) shardOf(s *session) *sleeperShard {
	return &all.shards[s.number%uint32(len(all.shards))]
}

// add parks c's idle connection and takes ownership of c. It returns false if the connection must be closed
// instead.
func (all *sleepers) add(c *conn) bool {
	l := all.shardOf(c.session)
	l.mu.Lock()
	defer l.mu.Unlock()
	if all.closed.Load() {
		return false
	}
	s := c.session
	l.list = append(l.list, s)
	s.index, s.served = len(l.list), s.served || c.Requests() > 0
	if c.Timer.Expired() { // the sweeper requested the sleep
		s.retained = c
	} else {
		c.release()
	}
	return true
}

// wake removes s from the list of sleeping sessions and returns its conn, or nil if the conn has been released.
// If expired is true, the connection must close.
func (all *sleepers) wake(s *session) (c *conn, expired bool) {
	l := all.shardOf(s)
	l.mu.Lock()
	defer l.mu.Unlock()
	c, s.retained = s.retained, nil
	return c, !l.remove(s)
}

// remove removes s and reports whether it was in the list. The caller holds mu.
func (l *sleeperShard) remove(s *session) bool {
	if s.index == 0 {
		return false
	}
	n := len(l.list) - 1
	last := l.list[n]
	l.list[s.index-1], last.index = last, s.index
	l.list[n], s.index = nil, 0
	l.list = l.list[:n]
	return true
}

// sweep closes the parked connections whose idle deadline has passed. It also releases the conn retained by a
// session that has been idle for retainConn.
func (all *sleepers) sweep(now int64) {
	for i := range all.shards {
		all.shards[i].sweep(now)
	}
}

func (l *sleeperShard) sweep(now int64) {
	var expired []*session
	l.mu.Lock()
	for i := len(l.list) - 1; i >= 0; i-- { // backwards, because remove moves the last element
		switch s := l.list[i]; {
		case now >= s.idleDeadline:
			l.remove(s)
			expired = append(expired, s)
		case s.retained != nil && now >= s.idleSince+int64(retainConn):
			s.retained.release()
			s.retained = nil
		}
	}
	l.mu.Unlock()
	for _, s := range expired {
		s.socket.CloseRead() // fails only if the connection is already closed or reset
	}
}

// idleConns returns the connections that became idle no later than latest.
func (all *sleepers) idleConns(latest int64) (idle []multiplex.IdleConn) {
	for i := range all.shards {
		idle = all.shards[i].appendIdle(idle, latest)
	}
	return idle
}

func (l *sleeperShard) appendIdle(idle []multiplex.IdleConn, latest int64) []multiplex.IdleConn {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.list {
		if since := s.idleSince; since <= latest {
			idle = append(idle, multiplex.IdleConn{Since: since, Close: func() bool { return l.close(s, since) }})
		}
	}
	return idle
}

// close closes the connection of s if it is still asleep in the idle period that began at since, and reports
// whether it did.
func (l *sleeperShard) close(s *session, since int64) bool {
	l.mu.Lock()
	removed := s.index != 0 && s.idleSince == since && l.remove(s)
	l.mu.Unlock()
	if removed {
		s.socket.CloseRead() // see sweep
	}
	return removed
}
