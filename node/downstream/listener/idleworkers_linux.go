package listener

import (
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/node/wire/socket"
)

const (
	// maxIdleWorkers limits the goroutines that wait for a connection. Further ones end.
	maxIdleWorkers = 64
	// maxSilence is how long a worker waits for the first bytes of its connection, or up to twice as long. Then it serves the connection, whose
	// timeouts begin.
	maxSilence = 100 * time.Millisecond
)

// idleWorkers are the workers that wait for a connection. The one that became idle last gets the next connection, because its stack is
// still in the processor's cache. It continues once the connection has data.
type idleWorkers struct {
	timeout time.Duration // after which unused workers end

	// mu guards the fields below. Each seat is in one of the lists.
	mu      sync.Mutex
	waiting []*seat     // for a connection
	left    []*seat     // whose workers have a connection, or must end, but do not run yet
	free    []*seat     // without a worker
	unused  int         // the first ones of waiting, which got no connection since the last call of endUnused
	timer   *time.Timer // of endUnused; nil: there are no seats
	silence *time.Timer // of endSilence; nil: left was empty
	closed  bool
}

// seat is the place of a worker that waits, first for a connection and then for its data.
type seat struct {
	poll  *socket.Poller // has the connection
	taken func(uintptr) bool

	// Guarded by idleWorkers.mu.
	conn  acceptedConn // its tcp is nil if the worker must end
	fd    int          // of conn in poll; -1: none
	left  bool         // see the list
	woken bool         // by a deadline
	old   bool         // was in left at the last call of endSilence
}

// wake ends the wait without an event.
func (s *seat) wake() {
	s.woken = true
	s.poll.SetDeadline(time.Unix(1, 0)) // fails only after Close
}

// wait waits for the next connection. It returns false if the worker must end.
func (w *idleWorkers) wait() (next acceptedConn, ok bool) {
	s := w.sit()
	if s == nil {
		return next, false
	}
	s.poll.Wait(s.taken) // the error is that of wake
	return w.leave(s)
}

// sit makes a worker idle. It returns nil if the worker must end.
func (w *idleWorkers) sit() *seat {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed || len(w.waiting)+len(w.left) >= maxIdleWorkers {
		return nil
	}
	var s *seat
	if last := len(w.free) - 1; last >= 0 {
		s, w.free = w.free[last], w.free[:last]
	} else {
		poll, err := socket.NewPoller("idle worker")
		if err != nil {
			return nil // out of descriptors or memory
		}
		s = &seat{poll: poll, fd: -1}
		s.taken = func(uintptr) bool {
			w.mu.Lock()
			defer w.mu.Unlock()
			return s.left
		}
	}
	w.waiting = append(w.waiting, s)
	if w.timer == nil {
		w.timer = time.AfterFunc(w.timeout, w.endUnused)
	}
	return s
}

// leave frees the seat of a worker, and returns the worker's connection. It returns false if the worker must end.
func (w *idleWorkers) leave(s *seat) (next acceptedConn, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	at := slices.Index(w.left, s)
	w.left = slices.Delete(w.left, at, at+1)
	next = s.conn
	if s.fd >= 0 {
		s.poll.Remove(s.fd) // cannot fail for a registered descriptor
	}
	if s.woken {
		s.poll.SetDeadline(time.Time{}) // as in wake
	}
	s.conn, s.fd, s.left, s.woken, s.old = acceptedConn{}, -1, false, false, false
	if w.closed || next.tcp == nil {
		s.poll.Close()
	} else {
		w.free = append(w.free, s)
	}
	return next, next.tcp != nil
}

// pass passes a connection to an idle worker. It returns false if there is none.
func (w *idleWorkers) pass(a acceptedConn) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	last := len(w.waiting) - 1
	if last < 0 {
		return false
	}
	s := w.waiting[last]
	w.waiting = w.waiting[:last]
	w.unused = min(w.unused, last)
	w.left = append(w.left, s)
	s.conn, s.left = a, true
	if fd, ok := descriptor(a.tcp); ok && s.poll.Add(fd, unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLRDHUP}) == nil {
		s.fd = fd
	} else {
		s.wake()
	}
	if w.silence == nil {
		w.silence = time.AfterFunc(maxSilence, w.endSilence)
	}
	return true
}

// endSilence wakes the workers whose connections had no data since the last call.
func (w *idleWorkers) endSilence() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range w.left {
		if s.old && !s.woken {
			s.wake()
		}
		s.old = true
	}
	if len(w.left) > 0 {
		w.silence.Reset(maxSilence)
	} else {
		w.silence = nil
	}
}

// endUnused ends the workers that had no connection since the last call, and frees the seats without a worker.
func (w *idleWorkers) endUnused() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.end(w.unused)
	w.unused = len(w.waiting)
	w.closeFree()
	if len(w.waiting)+len(w.left) > 0 {
		w.timer.Reset(w.timeout)
	} else {
		w.timer = nil
	}
}

// end ends the first n workers. mu is held.
func (w *idleWorkers) end(n int) {
	for _, s := range w.waiting[:n] {
		s.left = true
		s.wake()
	}
	w.left = append(w.left, w.waiting[:n]...)
	w.waiting = slices.Delete(w.waiting, 0, n)
	w.unused = 0
}

// closeFree closes the free seats. mu is held.
func (w *idleWorkers) closeFree() {
	for _, s := range w.free {
		s.poll.Close()
	}
	w.free = nil
}

// close ends all idle workers, and wakes those with a silent connection. No worker becomes idle any more.
func (w *idleWorkers) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closed = true
	w.end(len(w.waiting))
	for _, s := range w.left {
		s.wake()
	}
	w.closeFree()
	for _, t := range []*time.Timer{w.timer, w.silence} {
		if t != nil {
			t.Stop()
		}
	}
}
