//go:build unix && !linux

package upstream

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// socketState queries the kernel about a connection without consuming its data. It must not be used concurrently.
type socketState struct {
	raw  syscall.RawConn // nil if unavailable
	peek func(uintptr)   // peekNow, bound once to avoid allocations
	into [1]byte
	got  int
	err  error
}

func (s *socketState) attach(c syscall.Conn) {
	raw, err := c.SyscallConn()
	if err != nil {
		return // closed: the next read or write will fail
	}
	s.raw, s.peek = raw, s.peekNow
}

// check reports whether data is pending and whether the peer has closed the connection. A close cannot be
// detected while data is pending. Both results are false if the state is unknown.
func (s *socketState) check() (readable, ended bool) {
	if s.raw == nil {
		return false, false
	}
	// Unlike Read, Control works after the read deadline.
	if err := s.raw.Control(s.peek); err != nil {
		return false, true // closed locally
	}
	if s.err == unix.EAGAIN {
		return false, false
	}
	return s.got > 0, s.got <= 0
}

func (s *socketState) peekNow(fd uintptr) {
	for {
		// Recvfrom does not block, because package net creates non-blocking sockets.
		if s.got, _, s.err = unix.Recvfrom(int(fd), s.into[:], unix.MSG_PEEK); s.err != unix.EINTR {
			return
		}
	}
}
