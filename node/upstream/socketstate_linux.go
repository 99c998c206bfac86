package upstream

import (
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/node/wire/socket"
)

// socketState queries the kernel about a connection without reading from it. It must not be used concurrently.
type socketState struct {
	raw    syscall.RawConn // nil if unavailable
	poll   func(uintptr)   // pollNow, bound once to avoid allocations
	events int16           // result of pollNow
}

func (s *socketState) attach(c syscall.Conn) {
	raw, err := c.SyscallConn()
	if err != nil {
		return // closed: the next read or write will fail
	}
	s.raw, s.poll = raw, s.pollNow
}

// check reports whether data is pending and whether the peer has closed the connection, even with data
// pending. Both are false if the kernel cannot tell.
func (s *socketState) check() (readable, ended bool) {
	if s.raw == nil {
		return false, false
	}
	// Unlike Read, Control works after the read deadline.
	if err := s.raw.Control(s.poll); err != nil {
		return false, true // closed locally
	}
	return s.events&unix.POLLIN != 0, s.events&(unix.POLLRDHUP|unix.POLLHUP|unix.POLLERR|unix.POLLNVAL) != 0
}

func (s *socketState) pollNow(fd uintptr) { s.events, _ = socket.Poll(fd, unix.POLLIN|unix.POLLRDHUP) }
