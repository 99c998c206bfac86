package loop

import (
	"net"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// Socket is the registration of a non-blocking stream socket with a loop. It outlives tasks, so that a pooled connection
// can stay registered.
type Socket struct {
	loop *loop
	fd   int
	slot int32 // index in loop.sockets

	// mu guards the fields below. The loop holds it while it uses fd.
	mu      sync.Mutex
	waiter  *Task // waits for data
	removed bool
	ready   bool // data may be available
	// sticky is set if a short read does not imply that nothing is left: after a FIN, an error or urgent data.
	sticky bool
}

const stickyEvents = unix.EPOLLRDHUP | unix.EPOLLHUP | unix.EPOLLERR | unix.EPOLLPRI

// Add registers fd with the task's loop. The caller must call Remove before it closes fd.
func (t *Task) Add(fd int) (*Socket, error) {
	l, s := t.loop, &Socket{loop: t.loop, fd: fd}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.stopped {
		return nil, net.ErrClosed
	}
	if len(l.free) == 0 {
		l.free, l.sockets = append(l.free, int32(len(l.sockets))), append(l.sockets, nil)
	}
	s.slot = l.free[len(l.free)-1]
	event := unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLET | stickyEvents, Fd: s.slot}
	if err := l.control(unix.EPOLL_CTL_ADD, fd, event); err != nil {
		return nil, err
	}
	l.sockets[s.slot], l.free = s, l.free[:len(l.free)-1]
	return s, nil
}

// Home returns the number of the socket's loop, or 0 if s is nil.
func (s *Socket) Home() int {
	if s == nil {
		return 0
	}
	return s.loop.number
}

// Remove ends the loop's use of the descriptor. An operation in progress returns without Done. Any goroutine may call
// Remove, repeatedly.
func (s *Socket) Remove() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.removed {
		return
	}
	s.removed = true
	l := s.loop
	l.mu.Lock()
	l.sockets[s.slot], l.free = nil, append(l.free, s.slot)
	l.control(unix.EPOLL_CTL_DEL, s.fd, unix.EpollEvent{}) // cannot fail for a registered descriptor
	l.mu.Unlock()
	if s.waiter != nil {
		s.waiter.evict()
		s.waiter = nil
	}
}

// signal records events and returns the task that was waiting for them, if any.
func (s *Socket) signal(events uint32) (t *Task) {
	s.mu.Lock()
	s.ready, s.sticky = true, s.sticky || events&stickyEvents != 0
	t, s.waiter = s.waiter, nil
	s.mu.Unlock()
	return t
}

// Op is a write, a read, or a write followed by a read.
type Op struct {
	Out, In []byte
	// IfIdle skips the operation if the socket is readable just before the write.
	IfIdle bool
	// Urgent keeps the write out of batches, so that it immediately follows the IfIdle check.
	Urgent bool
}

// Result is the outcome of an Op. The read is skipped after an incomplete write.
type Result struct {
	Wrote, Read int
	Errno       syscall.Errno // of the write if it is incomplete, and otherwise of the read
	NotIdle     bool
	// Done is false if the task had to leave its loop first. It may have written, but it has not read.
	Done bool
}

// Do performs op on s, which must belong to the task's loop. The task must be on its loop, and may have left on return.
func (t *Task) Do(s *Socket, op Op) Result {
	t.socket, t.op, t.result = s, op, Result{}
	t.yield(struct{}{})
	t.socket, t.op, t.transfer.Data = nil, Op{}, nil
	return t.result
}
