package upstream

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// socketState queries the kernel about a connection without reading from it. It must not be used concurrently.
type socketState struct {
	raw  syscall.RawConn // nil if unavailable
	poll func(uintptr)   // pollNow, bound once to avoid allocations
	fds  [1]unix.PollFd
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
	got := s.fds[0].Revents
	return got&unix.POLLIN != 0, got&(unix.POLLRDHUP|unix.POLLHUP|unix.POLLERR|unix.POLLNVAL) != 0
}

func (s *socketState) pollNow(fd uintptr) {
	for {
		s.fds[0] = unix.PollFd{Fd: int32(fd), Events: unix.POLLIN | unix.POLLRDHUP}
		// Any other error is ENOMEM, which leaves Revents 0.
		if _, err := unix.Poll(s.fds[:], 0); err != unix.EINTR {
			return
		}
	}
}
