package tunnel

import (
	"io"
	"net"
	"os"
	"syscall"

	"github.com/pyserve/pyserve/node/wire/socket"
)

// tcpConn returns c's TCP connection, or nil if c transforms the data, as TLS does.
func tcpConn(c net.Conn) syscall.Conn {
	switch c := c.(type) {
	case *net.TCPConn:
		return c
	case *socket.Conn:
		return c
	case interface{ Plain() *socket.Conn }:
		// Unwrap a backend connection tracked by package upstream.
		if plain := c.Plain(); plain != nil {
			return plain
		}
	}
	return nil
}

// rawConn returns src's socket, or nil if it cannot be polled.
func rawConn(src net.Conn) syscall.RawConn {
	tcp := tcpConn(src)
	if tcp == nil {
		return nil
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return nil // closed; Read returns the error
	}
	return raw
}

// waitRead waits for data and reads it into c.buf. No buffer is held while waiting.
func (c *copier) waitRead() (n int, err error) {
	if err := c.raw.Read(c.readFunc); err != nil {
		return 0, err
	}
	return c.readN, c.callbackErr
}

// tryRead reads without blocking. It returns false if there is no data yet, and is called again when there is.
func (c *copier) tryRead(fd uintptr) bool {
	c.getBuffer()
	n, errno := socket.Read(fd, *c.buf)
	c.readN, c.callbackErr = n, nil
	switch {
	case errno == syscall.EAGAIN:
		c.putBuffer()
		return false
	case errno != 0:
		c.callbackErr = os.NewSyscallError("read", errno)
	case n == 0:
		c.callbackErr = io.EOF
	}
	return true
}

// copyRaw implements copyAll for pollable connections.
func (c *copier) copyRaw() error {
	if err := c.raw.Read(c.copyFunc); err != nil {
		return c.readFailure(err)
	}
	return c.callbackErr
}

// copyReady forwards the available data. It returns false to be called again when more arrives.
//
// During a graceful close it always returns false. goroutineTunnel.closeGracefully sets closing and then a
// past read deadline, which must take effect before copier.closeGracefully sets its own deadlines.
//
// copyReady reads until EAGAIN because a reset may follow a short read within the same wakeup. TCP_INQ would
// save the extra read, but does not report the reset.
func (c *copier) copyReady(fd uintptr) bool {
	for {
		if c.tunnel.closing.Load() != nil {
			return false
		}
		if !c.copyOnce(fd) {
			return c.callbackErr != nil
		}
	}
}

// copyOnce reads and forwards once, and reports whether there may be more data.
func (c *copier) copyOnce(fd uintptr) (more bool) {
	c.getBuffer()
	defer c.putBuffer()
	n, errno := socket.Read(fd, *c.buf)
	switch {
	case errno == syscall.EAGAIN:
		return false
	case errno != 0:
		c.callbackErr = c.readFailure(os.NewSyscallError("read", errno))
	case n == 0:
		c.callbackErr = io.EOF
	default:
		c.largeReads = n >= smallBufferSize
		c.tunnel.markActive()
		c.callbackErr = c.write((*c.buf)[:n])
	}
	return c.callbackErr == nil
}
