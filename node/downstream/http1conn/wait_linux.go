package http1conn

import (
	"os"
	"syscall"

	"github.com/pyserve/pyserve/node/wire/http1"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// waitable returns c if it can be waited for without a buffer.
func waitable(c *socket.Conn) *socket.Conn { return c }

// waitReady waits until takeReady returns true.
func (c *conn) waitReady() error {
	if c.Requests() == 0 {
		return c.wait.ReadFunc(c.ready)
	}
	return c.wait.WaitFunc(c.ready)
}

// takeReady reads without blocking. It returns false if there is no data; it is called again when there is. The connection holds an
// exchange from the first byte on.
func (c *conn) takeReady(fd uintptr) bool {
	if c.x == nil {
		c.acquireExchange()
	}
	n, more, errno := c.readOnce(fd)
	if errno == syscall.EAGAIN {
		c.releaseExchange()
		return false
	}
	c.got, c.failed = n, nil
	if errno != 0 {
		c.failed = os.NewSyscallError("read", errno)
	}
	return errno != 0 || n == 0 || more || !c.serveInWait()
}

// readOnce reads into the buffer. more is whether the wait has to end.
func (c *conn) readOnce(fd uintptr) (n int, more bool, errno syscall.Errno) {
	if c.Requests() > 0 {
		return socket.ReadMore(fd, c.in.buf)
	}
	n, errno = socket.Read(fd, c.in.buf)
	return n, true, errno
}

// serveInWait serves a request without ending the wait that has read it, and reports whether the wait goes on, for the next request. Every wait
// begins with a read that nearly always finds nothing, because package net forgets then what it knew of the socket. A wait that goes on
// needs no such read. But until it ends, nothing else can read from the connection or close it. So a request is only served here if all of it was
// read, and nothing more.
func (c *conn) serveInWait() (goesOn bool) {
	n, whole := c.parseWhole()
	if !whole {
		return false // the caller of the wait serves it
	}
	c.in.filled = c.got
	if c.endIdle() && c.handleRequest(n) && c.beginIdle() {
		c.releaseExchange()
		return true
	}
	c.got = 0 // the connection ends
	return false
}

// parseWhole parses the head of the request that was read. whole is whether the buffer has the request, without an upgrade, and nothing else. Its stack
// frame would be too much for the stack of 4 KB that serves a request.
//
//go:noinline
func (c *conn) parseWhole() (head int, whole bool) {
	r := &c.x.Request
	r.Reset()
	head, err := r.Parse(c.in.buf[:c.got])
	if err != nil || head == 0 || r.Framing == http1.Chunked || r.Has(http1.Upgrade) || r.ExpectContinue {
		return 0, false
	}
	return head, int64(c.got-head) == max(r.ContentLength, 0)
}
