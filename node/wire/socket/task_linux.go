package socket

import (
	"errors"
	"time"

	"github.com/pyserve/pyserve/node/wire/loop"
)

// Bind makes t's loop perform c's reads and writes, until t leaves the loop or Unbind is called. Only t may read or write
// meanwhile. A deadline, and any wait that a loop does not support, make t leave its loop. If c cannot be bound, t leaves
// at once. c may be nil.
func (c *Conn) Bind(t *loop.Task) {
	if !t.OnLoop() {
		return
	}
	if c == nil || c.early == nil {
		t.Leave()
		return
	}
	s := c.early
	if s.looped.Load().Home() != t.Home() && !s.joinLoop(t) {
		t.Leave()
		return
	}
	s.task.Store(t)
}

// task returns the task that c is bound to, or nil. c may be nil.
func (c *Conn) task() *loop.Task {
	if c == nil || c.early == nil {
		return nil
	}
	return c.early.task.Load()
}

// Unbind undoes Bind. c stays registered with the loop, which saves system calls if its next user is on the same
// loop. c may be nil.
func (c *Conn) Unbind() {
	if c.task() != nil {
		c.early.task.Store(nil)
	}
}

// Home returns the number of the loop with which c is registered, or 0. c may be nil.
func (c *Conn) Home() int {
	if c == nil || c.early == nil {
		return 0
	}
	return c.early.looped.Load().Home()
}

// LeaveLoop undoes Bind and unregisters c from its loop.
func (c *Conn) LeaveLoop() {
	if c.Unbind(); c.Home() != 0 {
		c.early.mu.Lock()
		defer c.early.mu.Unlock()
		c.early.leaveLoop()
	}
}

// do performs op on the loop. c's task is on its loop.
func (c *Conn) do(op loop.Op) loop.Result {
	t, s := c.task(), c.early.looped.Load()
	if s == nil {
		t.Leave()
		return loop.Result{}
	}
	op.Urgent = c.urgent
	r := t.Do(s, op)
	c.urgent = c.urgent && r.Wrote == 0
	return r
}

// joinLoop moves the socket to t's loop, and reports whether it did.
func (s *lazySocket) joinLoop(t *loop.Task) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || s.hasDeadline != [2]bool{} {
		return false
	}
	s.leaveLoop()
	if p := s.polled.Load(); p != nil { // closing is the only way out of Go's poller
		var fd int
		var failed error
		if err := p.raw.Control(func(old uintptr) { fd, failed = Duplicate(old) }); errors.Join(err, failed) != nil {
			return false
		}
		s.fd, s.deadlines = fd, nil
		s.polled.Store(nil)
		p.file.Close()
	}
	looped, err := t.Add(s.fd)
	s.looped.Store(looped)
	return err == nil
}

// leaveLoop unregisters the socket from its loop, if any. The caller holds mu.
func (s *lazySocket) leaveLoop() {
	if looped := s.looped.Load(); looped != nil {
		s.looped.Store(nil)
		looped.Remove()
	}
}

// noteDeadline records whether a deadline is set. Loops do not support deadlines. The caller holds mu.
func (s *lazySocket) noteDeadline(d direction, t time.Time) {
	if s.hasDeadline[d] = !t.IsZero(); s.hasDeadline[d] {
		s.leaveLoop()
	}
}
