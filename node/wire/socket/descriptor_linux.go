package socket

import (
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The functions in this file use raw system calls to bypass the scheduler; see ../DESIGN.md.

// Close closes a socket. Linux releases the descriptor even on failure.
func Close(fd uintptr) error {
	_, _, errno := syscall.RawSyscall(unix.SYS_CLOSE, fd, 0, 0)
	return syscallError("close", errno)
}

// Shutdown calls shutdown(2).
func Shutdown(fd uintptr, how int) error {
	_, _, errno := syscall.RawSyscall(unix.SYS_SHUTDOWN, fd, uintptr(how), 0)
	return syscallError("shutdown", errno)
}

// Duplicate returns a new descriptor for fd's socket.
func Duplicate(fd uintptr) (int, error) {
	dup, _, errno := syscall.RawSyscall(unix.SYS_FCNTL, fd, unix.F_DUPFD_CLOEXEC, 0)
	return int(dup), syscallError("fcntl", errno)
}

// setOption sets an integer socket option that is not essential, and ignores errors.
func setOption(fd uintptr, level, name, value int) {
	v := int32(value)
	syscall.RawSyscall6(unix.SYS_SETSOCKOPT, fd, uintptr(level), uintptr(name), uintptr(unsafe.Pointer(&v)), unsafe.Sizeof(v), 0)
}

// Poll returns the events that are pending on fd, without blocking; see poll(2). ok is false if the kernel is out of
// memory.
func Poll(fd uintptr, events int16) (pending int16, ok bool) {
	socket := [...]unix.PollFd{{Fd: int32(fd), Events: events}}
	ok = pollAll(socket[:])
	return socket[0].Revents, ok
}

func pollAll(sockets []unix.PollFd) (ok bool) {
	for {
		var atOnce unix.Timespec
		_, _, errno := syscall.RawSyscall6(unix.SYS_PPOLL,
			uintptr(unsafe.Pointer(&sockets[0])), uintptr(len(sockets)), uintptr(unsafe.Pointer(&atOnce)), 0, 0, 0)
		if errno != unix.EINTR {
			return errno == 0
		}
	}
}

// syscallError wraps errno in an [os.SyscallError] for the named system call. It returns nil if errno is 0.
func syscallError(name string, errno syscall.Errno) error {
	if errno == 0 {
		return nil
	}
	return os.NewSyscallError(name, errno)
}
