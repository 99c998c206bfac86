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

// ReleaseOutput connects the standard error of the new process with that of the old one. Until then, it goes through the old process.
func ReleaseOutput() error {
	if err := syscall.Dup3(standardError, 2, 0); err != nil {
		return os.NewSyscallError("dup3", err)
	}
	return os.NewSyscallError("close", syscall.Close(standardError))
}

// sibling makes a new process the child of this one's parent.
func sibling() *syscall.SysProcAttr { return &syscall.SysProcAttr{Cloneflags: syscall.CLONE_PARENT} }

// awaitEndOfPeer returns when the other process has closed the connection or ended. Only a parent can wait for the process itself. It does
// not read. The connection must not be closed meanwhile.
func (c *Conn) awaitEndOfPeer() {
	raw, err := c.unix.SyscallConn()
	if err != nil {
		return // closed
	}
	raw.Control(func(fd uintptr) {
		for { // no events: poll reports the end in any case
			if _, err := unix.Poll([]unix.PollFd{{Fd: int32(fd)}}, -1); !errors.Is(err, syscall.EINTR) {
				return
			}
		}
	})
}
