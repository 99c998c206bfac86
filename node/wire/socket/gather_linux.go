package socket

import (
	"io"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// ReadAtLeast reads into b until it has at least least bytes, like [io.ReadAtLeast]. The kernel wakes the goroutine once all of them have
// come, not for each packet.
func (c *Conn) ReadAtLeast(b []byte, least int) (int, error) {
	o := &c.reads
	o.buf, o.n, o.least, o.stage = b, 0, least, stageGather
	err := c.ReadFunc(o.callback)
	o.buf = nil
	if o.waiting { // a deadline has ended the wait
		o.waiting = false
		c.raw.Control(func(fd uintptr) { setLowWater(fd, 1) }) // the error is that of a closed connection
	}
	switch {
	case err != nil:
		return o.n, err
	case o.errno != 0:
		return o.n, c.opError("read", o.errno)
	case o.n < least:
		return o.n, io.ErrUnexpectedEOF
	}
	return o.n, nil
}

// gather reads what has come. If that is not enough, it makes the kernel wait for the rest.
func (o *operation) gather(fd uintptr) (done bool) {
	n, errno := Read(fd, o.buf[o.n:])
	if o.n += n; o.n < o.least && (n > 0 || errno == syscall.EAGAIN) {
		o.waiting = true
		setLowWater(fd, o.least-o.n) // reports what has come since the read
		return false
	}
	if o.errno = errno; o.waiting {
		o.waiting = false
		setLowWater(fd, 1)
	}
	return true
}

// setLowWater sets how many bytes make a socket readable. If the kernel refuses, each packet does.
func setLowWater(fd uintptr, bytes int) {
	value := int32(bytes)
	syscall.RawSyscall6(unix.SYS_SETSOCKOPT, fd, unix.SOL_SOCKET, unix.SO_RCVLOWAT, uintptr(unsafe.Pointer(&value)), unsafe.Sizeof(value), 0)
}
