package handover

import (
	"errors"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

func socketPair() (ours, theirs *os.File, err error) {
	pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC|syscall.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, nil, os.NewSyscallError("socketpair", err)
	}
	return os.NewFile(uintptr(pair[0]), "successor"), os.NewFile(uintptr(pair[1]), "predecessor"), nil
}

// ReleaseOutput restores the real standard error, replacing the pipe to the old process.
func ReleaseOutput() error {
	if err := syscall.Dup3(standardError, 2, 0); err != nil {
		return os.NewSyscallError("dup3", err)
	}
	return os.NewSyscallError("close", syscall.Close(standardError))
}

// sibling returns attributes that give a new process the same parent as the current process.
func sibling() *syscall.SysProcAttr { return &syscall.SysProcAttr{Cloneflags: syscall.CLONE_PARENT} }

// awaitPeerClose blocks, without reading, until the other process closes the connection or exits. It
// substitutes for wait(2), which only a parent can use. The connection must not be closed meanwhile.
func (c *Conn) awaitPeerClose() {
	raw, err := c.unix.SyscallConn()
	if err != nil {
		return // closed
	}
	raw.Control(func(fd uintptr) {
		for { // POLLHUP is reported even with no events requested
			if _, err := unix.Poll([]unix.PollFd{{Fd: int32(fd)}}, -1); !errors.Is(err, syscall.EINTR) {
				return
			}
		}
	})
}
