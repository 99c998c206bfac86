package socket

import (
	"io"
	"syscall"

	"golang.org/x/sys/unix"
)

// ReadAtLeast is like [io.ReadAtLeast], but the goroutine is woken once for all the bytes instead of once per
// packet.
func (c *Conn) ReadAtLeast(b []byte, least int) (int, error) {
	if c.task().OnLoop() {
		return io.ReadAtLeast(c, b, least)
	}
	o := &c.reads
	o.buf, o.n, o.least = b, 0, least
	err := c.ReadFunc(o.callback)
	o.buf = nil
	if o.waiting { // the deadline expired
		o.waiting = false
		c.raw.Control(func(fd uintptr) { setLowWater(fd, 1) }) // fails only on a closed connection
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

// gather reads the available data and, if more is needed, sets the low-water mark to the remainder.
func (o *operation) gather(fd uintptr) (done bool) {
	n, errno := Read(fd, o.buf[o.n:])
	if o.n += n; o.n < o.least && (n > 0 || errno == syscall.EAGAIN) {
		o.waiting = true
		setLowWater(fd, o.least-o.n) // also signals data that arrived since the read
		return false
	}
	if o.errno = errno; o.waiting {
		o.waiting = false
		setLowWater(fd, 1)
	}
	return true
}

// setLowWater sets SO_RCVLOWAT. Failure is harmless: every packet then wakes the reader.
func setLowWater(fd uintptr, bytes int) { setOption(fd, unix.SOL_SOCKET, unix.SO_RCVLOWAT, bytes) }
