package listener

import (
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/node/wire/socket"
)

// maxSilence is the time a worker waits for a connection's first bytes; the actual wait is up to twice as
// long. The worker then serves the connection anyway, which starts the connection's timeouts.
const maxSilence = 100 * time.Millisecond

// idleWorkers is a LIFO pool of workers waiting for a connection. The most recently idle worker is reused first
// because its stack is still in the CPU cache. A worker wakes once its assigned connection has data.
type idleWorkers struct {
	timeout time.Duration // idle time after which a worker exits
	limit   int           // maximum number of idle workers

	// mu guards the fields below. Each worker slot is in exactly one of the lists waiting, left and free.
	mu      sync.Mutex
	waiting []*workerSlot // waiting for a connection
	left    []*workerSlot // assigned a connection or told to exit, but not yet running
	free    []*workerSlot // slots without a worker
	unused  int           // number of leading entries in waiting that have been idle since the last endUnused
	timer   *time.Timer   // runs endUnused; nil if there are no slots
	silence *time.Timer   // runs endSilence; nil if left was empty
	closed  bool
}

// workerSlot is where an idle worker waits, first for a connection and then for that connection to become
// readable.
type workerSlot struct {
	poll  *socket.Poller // polls conn
	taken func(uintptr) bool

	// Guarded by idleWorkers.mu.
	conn  acceptedConn // conn.tcp is nil if the worker must exit
	fd    int          // conn's descriptor in poll, or -1
	left  bool         // whether the slot is in idleWorkers.left
	woken bool         // wake was called
	old   bool         // whether the slot was already in left at the last endSilence
}

// wake interrupts the worker's wait.
func (s *workerSlot) wake() {
	s.woken = true
	s.poll.SetDeadline(time.Unix(1, 0)) // fails only after Close
}

// watch makes the worker's wait end once its connection is readable, and reports whether it succeeded.
func (s *workerSlot) watch() bool {
	fd, ok := s.conn.tcp.Descriptor()
	if !ok || s.poll.Add(fd, unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLRDHUP}) != nil {
		return false
	}
	s.fd = fd
	return true
}

// wait waits for the next connection. It returns false if the worker must exit.
func (w *idleWorkers) wait() (next acceptedConn, ok bool) {
	s := w.acquireSlot()
	if s == nil {
		return next, false
	}
	s.poll.Wait(s.taken) // fails only when interrupted by wake
	return w.releaseSlot(s)
}

// acquireSlot assigns a waiting slot to an idle worker. It returns nil if the worker must exit.
func (w *idleWorkers) acquireSlot() *workerSlot {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed || len(w.waiting)+len(w.left) >= w.limit {
		return nil
	}
	var s *workerSlot
	if last := len(w.free) - 1; last >= 0 {
		s, w.free = w.free[last], w.free[:last]
	} else {
		poll, err := socket.NewPoller("idle worker")
		if err != nil {
			return nil // out of descriptors or memory
		}
		s = &workerSlot{poll: poll, fd: -1}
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

// releaseSlot releases an idle worker's slot and returns the connection assigned to the worker. It returns false if
// the worker must exit.
func (w *idleWorkers) releaseSlot(s *workerSlot) (next acceptedConn, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	at := slices.Index(w.left, s)
	w.left = slices.Delete(w.left, at, at+1)
	next = s.conn
	if s.fd >= 0 {
		s.poll.Remove(s.fd) // cannot fail for a registered descriptor
	}
	if s.woken {
		s.poll.SetDeadline(time.Time{}) // fails only after Close
	}
	s.conn, s.fd, s.left, s.woken, s.old = acceptedConn{}, -1, false, false, false
	if w.closed || next.tcp == nil {
		s.poll.Close()
	} else {
		w.free = append(w.free, s)
	}
	return next, next.tcp != nil
}

// pass hands a connection to an idle worker. It returns false if there is none.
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
	if a.eager || !s.watch() {
		s.wake()
	}
	if w.silence == nil {
		w.silence = time.AfterFunc(maxSilence, w.endSilence)
	}
	return true
}

// endSilence wakes workers whose connections have received no data since the last call.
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

// endUnused stops workers that have been idle since the last call, and closes the free slots.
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

// end stops the first n waiting workers. The caller holds mu.
func (w *idleWorkers) end(n int) {
	for _, s := range w.waiting[:n] {
		s.left = true
		s.wake()
	}
	w.left = append(w.left, w.waiting[:n]...)
	w.waiting = slices.Delete(w.waiting, 0, n)
	w.unused = 0
}

// closeFree closes the pollers of the unused worker slots in w.free. The caller holds mu.
func (w *idleWorkers) closeFree() {
	for _, s := range w.free {
		s.poll.Close()
	}
	w.free = nil
}

// close stops all idle workers and wakes workers that are waiting for a connection's first bytes. Busy workers
// exit when they finish.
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
