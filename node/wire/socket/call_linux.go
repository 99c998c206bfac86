//go:build linux && !race

package socket

import (
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Read reads from a non-blocking socket. It is meant for functions that [syscall.RawConn] calls. EAGAIN means that no data is
// available, 0 bytes without an error that the peer has closed its side.
func Read(fd uintptr, b []byte) (int, syscall.Errno) { return call(unix.SYS_RECVFROM, fd, b, 0) }

// Write writes to a non-blocking socket, possibly only a part of b. EAGAIN means that the send buffer is full.
func Write(fd uintptr, b []byte) (int, syscall.Errno) {
	return call(unix.SYS_SENDTO, fd, b, unix.MSG_NOSIGNAL)
}

// call uses recvfrom and sendto. read and write do the same for sockets, but cost 0.1 µs more for file bookkeeping.
func call(trap, fd uintptr, b []byte, flags uintptr) (int, syscall.Errno) {
	for {
		n, _, errno := syscall.RawSyscall6(trap, fd, uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)), flags, 0, 0)
		switch errno {
		case 0:
			return int(n), 0
		case syscall.EINTR:
		default:
			return 0, errno
		}
	}
}

// ReadMore is Read for functions that WaitFunc calls. more is whether the socket has further data, or the end of the stream. It is also true if the kernel
// does not say.
func ReadMore(fd uintptr, b []byte) (n int, more bool, errno syscall.Errno) {
	var control struct {
		header unix.Cmsghdr
		queued int32 // bytes; the end of the stream counts as one
	}
	part := unix.Iovec{Base: unsafe.SliceData(b)}
	part.SetLen(len(b))
	message := unix.Msghdr{Iov: &part, Control: (*byte)(unsafe.Pointer(&control))}
	message.SetIovlen(1)
	message.SetControllen(int(unsafe.Sizeof(control)))
	for {
		read, _, errno := syscall.RawSyscall(unix.SYS_RECVMSG, fd, uintptr(unsafe.Pointer(&message)), 0)
		switch errno {
		case 0:
			said := control.header.Level == unix.SOL_TCP && control.header.Type == unix.TCP_CM_INQ
			return int(read), !said || control.queued != 0, 0
		case syscall.EINTR:
		default:
			return 0, false, errno
		}
	}
}
