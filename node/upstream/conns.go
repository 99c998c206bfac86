package upstream

import (
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
)

// conns tracks a backend's connections. Idle connections form lists ordered by last use, one for each event loop and
// one for goroutines. Take and Keep work at the newest end. Expired and surplus connections are closed at the oldest
// end, since the backend would close those first.
type conns struct {
	capacity int      // maximum number of idle connections
	clock    *sweeper // shared by the registry

	version atomic.Uint32 // see Backend.Version

	// mu guards the fields below and the marked fields of Conn. It is a leaf lock, and is not held while
	// closing a connection, which may block with TLS.
	mu             sync.Mutex
	lists          []idleList // indexed by Conn.home; allocated lazily
	ended          bool       // the backend was released
	open, idle     int        // open includes idle
	opened, reused uint64
	held           map[*Conn]struct{} // connections between Hold and Resume; allocated lazily

	// busy counts connections in use or being dialed. Load balancing reads it without the lock. It shares a
	// cache line with the locked fields.
	busy atomic.Int64
}

type idleList struct{ newest, oldest *Conn }

// dialStarted counts a connection as busy before it is open. Otherwise a backend whose dials hang would look
// idle.
func (s *conns) dialStarted() { s.busy.Add(1) }

// dialFailed undoes dialStarted.
func (s *conns) dialFailed() { s.busy.Add(-1) }

// add counts an opened connection. It does not change busy: for HTTP/2, only streams count as busy.
func (s *conns) add() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.opened++
	s.open++
}

// countReused counts a request on an existing HTTP/2 connection.
func (s *conns) countReused() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reused++
}

func (s *conns) removeShared() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open--
}

// remove unregisters c. It returns false if c was already closed.
func (s *conns) remove(c *Conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.closed {
		return false
	}
	c.closed = true
	s.open--
	if c.held {
		delete(s.held, c)
		return true
	}
	if c.idle {
		s.unlink(c)
	}
	s.busy.Add(-1)
	return true
}

// hold reports whether c is reusable and, if so, removes it from the busy connection count until resume is
// called.
func (s *conns) hold(c *Conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.closed || s.ended {
		return false
	}
	if s.held == nil {
		s.held = make(map[*Conn]struct{})
	}
	s.held[c] = struct{}{}
	c.held, c.reused = true, true
	s.busy.Add(-1)
	return true
}

// resume undoes hold. It returns false if c is closed or about to be.
func (s *conns) resume(c *Conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, held := s.held[c]; !held || c.closed || s.ended {
		return false
	}
	delete(s.held, c)
	c.held = false
	s.busy.Add(1)
	return true
}

// markDetached marks c as closed but keeps it registered until detachedClosed is called. It returns false if c
// was already closed.
func (s *conns) markDetached(c *Conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.closed {
		return false
	}
	c.closed = true
	return true
}

// detachedClosed unregisters a connection after markDetached.
func (s *conns) detachedClosed() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open--
	s.busy.Add(-1)
}

// maxTries limits the number of idle connections that take examines. With TLS and preserve_host, they may all
// belong to other server names.
const maxTries = 256

// take returns the newest connection that has been idle for at most maxIdle nanoseconds. A zero maxIdle means
// the registry's idle timeout. The sweeper enforces that timeout, so the sweeper's coarse clock is accurate
// enough. The list home is tried first, because moving a connection to another poller takes several system calls.
func (s *conns) take(maxIdle int64, as Identity, home int) *Conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.lists {
		if c := s.takeFrom(&s.lists[(home+i)%len(s.lists)], maxIdle, as); c != nil {
			return c
		}
	}
	return nil
}

func (s *conns) takeFrom(list *idleList, maxIdle int64, as Identity) *Conn {
	now := s.clock.now.Load()
	tries := maxTries
	for c := list.newest; c != nil && tries > 0; c, tries = c.older, tries-1 {
		if maxIdle != 0 || c.until != 0 {
			now = s.clock.current()
		}
		if maxIdle != 0 && now-c.since > maxIdle {
			return nil // the others are older
		}
		if (c.until == 0 || now < c.until) && c.name == string(as.Name) && c.accepted == as.Accepted &&
			c.proxyHeader == as.ProxyHeader {
			s.unlink(c)
			s.reused++
			return c
		}
	}
	return nil
}

// keep adds c to the idle list for at most idle nanoseconds; zero means the registry's timeout. It returns a
// connection for the caller to close, if any, which may be c itself.
func (s *conns) keep(c *Conn, idle int64) (surplus *Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case c.closed || c.idle:
		return nil
	case s.ended:
		return c
	case s.idle == s.capacity:
		surplus = s.oldest()
		s.unlink(surplus)
	}
	c.since, c.until, c.reused = s.clock.now.Load(), 0, true
	if idle != 0 {
		c.since = s.clock.current()
		c.until = c.since + idle
	}
	s.link(c)
	return surplus
}

// oldest returns the connection that has been idle for longest, or nil. The caller holds mu.
func (s *conns) oldest() (c *Conn) {
	for _, list := range s.lists {
		if c == nil || list.oldest != nil && list.oldest.since < c.since {
			c = list.oldest
		}
	}
	return c
}

// link adds c to the idle list. Both link and unlink require mu.
func (s *conns) link(c *Conn) {
	for c.home = c.plain.Home(); c.home >= len(s.lists); {
		s.lists = append(s.lists, idleList{})
	}
	list := &s.lists[c.home]
	c.older, c.idle = list.newest, true
	if list.newest != nil {
		list.newest.newer = c
	} else {
		list.oldest = c
	}
	list.newest = c
	s.idle++
	s.busy.Add(-1)
}

func (s *conns) unlink(c *Conn) {
	list := &s.lists[c.home]
	if c.newer != nil {
		c.newer.older = c.older
	} else {
		list.newest = c.older
	}
	if c.older != nil {
		c.older.newer = c.newer
	} else {
		list.oldest = c.newer
	}
	c.older, c.newer, c.idle = nil, nil, false
	s.idle--
	s.busy.Add(1)
}

// expire closes the idle connections that have expired and returns their number. A connection with its own idle
// timeout is checked against now; any other connection expires if it became idle at or before limit.
func (s *conns) expire(limit, now int64) int {
	s.mu.Lock()
	old := s.detach(limit, now)
	s.mu.Unlock()
	closeAll(old)
	return len(old)
}

// closeOldest closes the oldest idle connection or, if there is none, a connection reserved by Hold. It reports
// whether it closed a connection.
func (s *conns) closeOldest() bool {
	s.mu.Lock()
	c := s.oldest()
	if c != nil {
		s.unlink(c)
	} else {
		for c = range s.held {
			delete(s.held, c)
			break
		}
	}
	s.mu.Unlock()
	if c == nil {
		return false
	}
	c.Close()
	return true
}

// end closes idle and held connections and permanently disables reuse.
func (s *conns) end() {
	s.mu.Lock()
	s.ended = true
	old := s.detachAll()
	s.mu.Unlock()
	closeAll(old)
}

// detach unlinks the expired connections, for the caller to close without the lock. The caller holds mu.
func (s *conns) detach(limit, now int64) []*Conn {
	var old []*Conn
	for _, list := range s.lists {
		for c := list.oldest; c != nil; {
			next := c.newer
			if c.until == 0 && c.since <= limit || c.until != 0 && c.until <= now {
				old = append(old, c)
				s.unlink(c)
			}
			c = next
		}
	}
	return old
}

// detachAll returns the idle and held connections, to be closed without the lock. The caller holds mu.
func (s *conns) detachAll() []*Conn {
	return slices.AppendSeq(s.detach(math.MaxInt64, math.MaxInt64), maps.Keys(s.held))
}

func closeAll(old []*Conn) {
	for _, c := range old {
		c.Close()
	}
}

// count fills in the connection counters.
func (s *conns) count(c *Counters) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c.Opened, c.Reused, c.Open, c.Idle = s.opened, s.reused, s.open, s.idle+len(s.held)
}
