package http1conn

import (
	"io"
	"time"

	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/wire/http1"
	"github.com/pyserve/pyserve/node/wire/socket"
)

const (
	// maxShortBody is the size limit, in bytes, for a body that is read before the request is handled.
	maxShortBody = 64 << 10
	// shortHead is the space reserved for the head when the buffer grows for a body.
	shortHead = 8 << 10
	// shortBodyWait is the maximum time to wait for the rest of a short body. The deadline sweeper may extend
	// the wait by up to two sweep intervals.
	shortBodyWait = 10 * time.Millisecond
)

// awaitShortBody reads the rest of a short body, which usually follows the head closely. The request can then
// be forwarded at once, without an upload goroutine. If the client pauses, the request proceeds with a
// partial body, since the client may be waiting for the backend.
func (c *conn) awaitShortBody() {
	r := &c.x.Request
	if r.Framing != http1.Length || r.ContentLength > maxShortBody || r.ExpectContinue {
		return
	}
	end := c.in.headEnd + int(r.ContentLength)
	if c.in.filled >= end || !c.Arm(&c.Timer, deadline.PhaseHead, c.server.After(shortBodyWait)) {
		return
	}
	if end > len(c.in.buf) {
		c.in.reserve(max(end, maxShortBody+shortHead))
	}
	n, _ := c.readAtLeast(c.in.buf[c.in.filled:], end-c.in.filled) // the next read returns the error again
	c.in.filled += n
	head := c.server.After(c.server.headTimeout())
	if !c.Arm(&c.Timer, deadline.PhaseHead, head) && c.Interrupted() == deadline.CauseTimeout {
		c.nc.SetReadDeadline(time.Time{})
		c.ClearCause()
		c.Timer.Set(deadline.PhaseHead, head)
	}
}

func (c *conn) readAtLeast(b []byte, least int) (int, error) {
	if plain, ok := c.nc.(*socket.Conn); ok {
		return plain.ReadAtLeast(b, least)
	}
	return io.ReadAtLeast(c.nc, b, least)
}
