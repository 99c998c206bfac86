package upstream

import (
	"time"

	"github.com/pyserve/pyserve/node/wire/http2"
)

// spareStream returns a connection for a request over HTTP/2. Most have the buffers of an earlier request, so that nothing is allocated. They stay with
// their backend: the sweeper of package deadline may still ask the connection of a request that has just ended for it.
func (b *Backend) spareStream() *Conn {
	if c, ok := b.shared.spare.Get().(*Conn); ok {
		return c
	}
	stream := http2.NewConn()
	return &Conn{Conn: stream, stream: stream, backend: b}
}

// attach prepares the connection for a request over a shared one.
func (c *Conn) attach(on *sharedConn, reused bool) {
	c.Conn = c.stream // the last user may have wrapped it
	c.on, c.reused = on, reused
	c.streamClosed.Store(false)
}

func (c *Conn) closeStream() error {
	if !c.streamClosed.Swap(true) {
		c.backend.conns.busy.Add(-1)
	}
	return c.stream.Close()
}

// keepStream ends the request and keeps the memory for another one. idle is for the shared connection, as in Keep.
func (c *Conn) keepStream(idle time.Duration) {
	if c.streamClosed.Swap(true) {
		return
	}
	c.backend.conns.busy.Add(-1)
	on := c.on
	on.keepAlive.Store(int64(idle))
	if c.stream.Release() {
		c.backend.shared.spare.Put(c)
	}
	if idle < 0 {
		on.idleFor(idle)
	}
}
