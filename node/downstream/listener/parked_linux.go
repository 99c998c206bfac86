package listener

import (
	"runtime"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/node/wire/socket"
)

// parkedConns holds idle connections without a goroutine. A single, lazily started goroutine polls them all.
type parkedConns struct {
	resume func(acceptedConn) // passes a connection to a worker

	// mu guards the fields below, and keeps poll in sync with byFD.
	mu     sync.Mutex
	poll   *socket.Poller // nil until the first connection is parked
	closed bool           // after stop, no connection can be parked
	done   chan struct{}  // closed when the goroutine exits
	byFD   []acceptedConn // indexed by file descriptor, which is stable because parked connections are not closed

	// Owned by the polling goroutine.
	events [64]unix.EpollEvent
	ready  []acceptedConn
}

// add parks a connection and reports whether it succeeded. It fails if the system is out of memory or file descriptors.
// After success, the caller must not use the connection.
func (s *parkedConns) add(a acceptedConn) bool {
	fd, ok := descriptor(a.tcp)
	if !ok {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.start() {
		return false
	}
	for fd >= len(s.byFD) {
		s.byFD = append(s.byFD, acceptedConn{})
	}
	s.byFD[fd] = a
	if s.poll.Add(fd, unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLRDHUP, Fd: int32(fd)}) != nil {
		s.byFD[fd] = acceptedConn{}
		return false
	}
	return true
}

// start starts the goroutine if necessary and reports whether it is running. The caller holds mu.
func (s *parkedConns) start() bool {
	if s.closed || s.poll != nil {
		return !s.closed
	}
	poll, err := socket.NewPoller("idle connections")
	if err != nil {
		return false
	}
	s.poll, s.done = poll, make(chan struct{})
	go s.run()
	return true
}

func (s *parkedConns) run() {
	defer close(s.done)
	turn := s.resumeReady
	for s.poll.Wait(turn) == nil {
		runtime.Gosched()
	}
}

// resumeReady resumes the readable connections. It returns true if there may be more, and false to wait for
// the next event.
func (s *parkedConns) resumeReady(uintptr) bool {
	more := s.takeReady()
	for i, a := range s.ready {
		s.resume(a)
		s.ready[i] = acceptedConn{}
	}
	s.ready = s.ready[:0]
	return more
}

// takeReady moves readable connections to ready and reports whether there may be more.
func (s *parkedConns) takeReady() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.poll.Poll(s.events[:])
	for _, e := range s.events[:n] {
		s.ready = append(s.ready, s.byFD[e.Fd])
		s.byFD[e.Fd] = acceptedConn{}
		s.poll.Remove(int(e.Fd)) // cannot fail for a registered descriptor
	}
	return n == len(s.events)
}

// stop stops the goroutine and waits for it. All connections must be closed.
func (s *parkedConns) stop() {
	s.mu.Lock()
	s.closed = true
	poll := s.poll
	s.mu.Unlock()
	if poll != nil {
		poll.Close() // fails only if it is already closed
		<-s.done
	}
}

// descriptor returns the file descriptor of a connection, or false if the connection is closed.
func descriptor(tcp *socket.Conn) (fd int, ok bool) {
	raw, err := tcp.SyscallConn()
	if err != nil {
		return 0, false
	}
	return fd, raw.Control(func(of uintptr) { fd = int(of) }) == nil
}
