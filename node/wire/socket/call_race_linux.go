//go:build linux && race

package socket

import "syscall"

// Read is the variant for the race detector, which only observes calls through package syscall.
func Read(fd uintptr, b []byte) (int, syscall.Errno) { return retryInterrupted(syscall.Read, fd, b) }

// ReadMore is the variant for the race detector.
func ReadMore(fd uintptr, b []byte) (n int, more bool, errno syscall.Errno) {
	if n, errno = Read(fd, b); errno != 0 {
		return n, false, errno
	}
	_, _, err := syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK)
	return n, err != syscall.EAGAIN, 0
}

// Write is the variant for the race detector.
func Write(fd uintptr, b []byte) (int, syscall.Errno) { return retryInterrupted(syscall.Write, fd, b) }

func retryInterrupted(call func(int, []byte) (int, error), fd uintptr, b []byte) (int, syscall.Errno) {
	for {
		n, err := call(int(fd), b)
		if err == nil {
			return n, 0
		}
		if errno, ok := err.(syscall.Errno); !ok || errno != syscall.EINTR {
			return 0, errno // package syscall has no other errors here
		}
	}
}
