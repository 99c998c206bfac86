package upstream

import (
	"time"

	"github.com/pyserve/pyserve/node/wire/http2"
)

// spareStream returns a Conn for an HTTP/2 stream, recycled if possible. The free list is per backend,
// because the deadline sweeper may still call Backend on a finished request's Conn.
func (b *Backend) spareStream() *Conn {
	if c, ok := b.shared.spare.Get().(*Conn); ok {
		return c
	}
	stream := http2.NewConn()
	return &Conn{Conn: stream, stream: stream, backend: b}
}

// attach binds c to a shared connection.
func (c *Conn) attach(on *sharedConn, reused bool) {
	c.Conn = c.stream // the last user may have wrapped it
	c.on, c.reused = on, reused
	on.streams.Add(1)
	c.streamClosed.Store(false)
}

func (c *Conn) closeStream() error {
	if !c.streamClosed.Swap(true) {
		c.backend.conns.busy.Add(-1)
		c.on.streams.Add(-1)
	}
	return c.stream.Close()
}

// keepStream finishes the stream and recycles c. idle is the idle timeout of the shared connection, as in Keep.
func (c *Conn) keepStream(idle time.Duration) {
	if c.streamClosed.Swap(true) {
		return
	}
	c.backend.conns.busy.Add(-1)
	on := c.on
	on.streams.Add(-1)
	on.keepAlive.Store(int64(idle))
	if c.stream.Release() {
		c.backend.shared.spare.Put(c)
	}
	if idle < 0 {
		on.retireIfIdle(idle)
	}
}
