package listener

import (
	"runtime"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/node/wire/socket"
)

// parkedConns holds a shard's idle connections, which have no goroutine. A single, lazily started goroutine
// polls them all.
type parkedConns struct {
	resume func(acceptedConn) // passes a connection to a worker

	// mu guards the fields below, and keeps poll in sync with byFD.
	mu     sync.Mutex
	poll   *socket.Poller // nil until the first connection is parked
	closed bool           // after stop, no connection can be parked
	done   chan struct{}  // closed when the goroutine exits
	// byFD is indexed by file descriptor, which is stable because parked connections are not closed. The blocks
	// of other shards are nil.
	byFD []*[blockSize]parkedConn

	// Owned by the polling goroutine.
	events [64]unix.EpollEvent
	ready  []acceptedConn
}

type parkedConn struct {
	tcp    *socket.Conn
	resume func() (idle bool)
}

// slot returns the entry for fd. The caller holds mu.
func (s *parkedConns) slot(fd int) *parkedConn {
	block := fd / blockSize
	for block >= len(s.byFD) {
		s.byFD = append(s.byFD, nil)
	}
	if s.byFD[block] == nil {
		s.byFD[block] = new([blockSize]parkedConn)
	}
	return &s.byFD[block][fd%blockSize]
}

// add parks a connection and reports whether it succeeded. It fails if the system is out of memory or file descriptors.
// After success, the caller must not use the connection.
func (s *parkedConns) add(a acceptedConn) bool {
	fd, ok := a.tcp.Descriptor()
	if !ok {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.start() {
		return false
	}
	if s.poll.Add(fd, unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLRDHUP, Fd: int32(fd)}) != nil {
		return false
	}
	*s.slot(fd) = parkedConn{a.tcp, a.resume}
	return true
}

// start starts the polling goroutine if necessary and reports whether it is running. The caller holds mu.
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
		c := s.slot(int(e.Fd))
		s.ready = append(s.ready, acceptedConn{tcp: c.tcp, resume: c.resume, eager: true})
		*c = parkedConn{}
		s.poll.Remove(int(e.Fd)) // cannot fail for a registered descriptor
	}
	return n == len(s.events)
}

// stop stops the polling goroutine and waits for it to exit. All connections must already be closed.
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
