//go:build linux && race

package socket

import "syscall"

// Read reads through package syscall, so that the race detector observes the call.
func Read(fd uintptr, b []byte) (int, syscall.Errno) { return retryInterrupted(syscall.Read, fd, b) }

// ReadMore is like Read but also reports whether more data or EOF is pending.
func ReadMore(fd uintptr, b []byte) (n int, more bool, errno syscall.Errno) {
	if n, errno = Read(fd, b); errno != 0 {
		return n, false, errno
	}
	_, _, err := syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK)
	return n, err != syscall.EAGAIN, 0
}

// Write writes through package syscall, so that the race detector observes the call.
func Write(fd uintptr, b []byte) (int, syscall.Errno) { return retryInterrupted(syscall.Write, fd, b) }

// WriteMore is like Write. Package syscall does not instrument sendto, so the data is not held back.
func WriteMore(fd uintptr, b []byte) (int, syscall.Errno) { return Write(fd, b) }

func retryInterrupted(call func(int, []byte) (int, error), fd uintptr, b []byte) (int, syscall.Errno) {
	for {
		n, err := call(int(fd), b)
		if err == nil {
			return n, 0
		}
		if errno, ok := err.(syscall.Errno); !ok || errno != syscall.EINTR {
			return 0, errno // package syscall returns only Errno values here
		}
	}
}
