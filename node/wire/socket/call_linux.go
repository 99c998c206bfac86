//go:build linux && !race

package socket

import (
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Read reads from a non-blocking socket, for use in [syscall.RawConn] callbacks. It returns EAGAIN if no data
// is available, and 0 bytes without an error at EOF.
func Read(fd uintptr, b []byte) (int, syscall.Errno) { return call(unix.SYS_RECVFROM, fd, b, 0) }

// Write writes some or all of b to a non-blocking socket. EAGAIN means that the send buffer is full.
func Write(fd uintptr, b []byte) (int, syscall.Errno) {
	return call(unix.SYS_SENDTO, fd, b, unix.MSG_NOSIGNAL)
}

// WriteMore is like Write, but lets b share a segment with the next write.
func WriteMore(fd uintptr, b []byte) (int, syscall.Errno) {
	return call(unix.SYS_SENDTO, fd, b, unix.MSG_NOSIGNAL|unix.MSG_MORE)
}

// call invokes recvfrom or sendto. The read and write system calls are equivalent for sockets, but take 0.1 µs
// longer because of file bookkeeping in the kernel.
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

// ReadMore is like Read, for use in WaitFunc callbacks. more reports whether more data or EOF is pending, and
// is true if the kernel cannot tell.
func ReadMore(fd uintptr, b []byte) (n int, more bool, errno syscall.Errno) {
	var control struct {
		header unix.Cmsghdr
		queued int32 // bytes; EOF counts as one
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
			reported := control.header.Level == unix.SOL_TCP && control.header.Type == unix.TCP_CM_INQ
			return int(read), !reported || control.queued != 0, 0
		case syscall.EINTR:
		default:
			return 0, false, errno
		}
	}
}
