package store

import (
	"net"
	"sync/atomic"
	"time"
)

// writeChunk is how much progressConn writes at once. A write of this size that takes rpcTimeout means a broken link.
const writeChunk = 64 << 10

// progressConn extends its deadline while bytes move. raft sets one deadline for a whole call, so an entry that takes
// longer over a slow link would be sent again and again, and no later entry would follow it.
type progressConn struct {
	net.Conn
	deadline atomic.Pointer[time.Time] // as raft set it, with the monotonic clock: a jump of the wall clock changes nothing
}

// SetDeadline implements net.Conn.
func (c *progressConn) SetDeadline(t time.Time) error {
	c.deadline.Store(&t)
	return c.Conn.SetDeadline(t)
}

// extend never shortens the deadline: raft allows more time for a snapshot, which the receiver also has to load.
func (c *progressConn) extend() error {
	set := c.deadline.Load()
	if set == nil || set.IsZero() {
		return nil
	}
	if next := time.Now().Add(rpcTimeout); next.After(*set) {
		return c.Conn.SetDeadline(next)
	}
	return nil
}

// Write implements net.Conn.
func (c *progressConn) Write(p []byte) (written int, err error) {
	for {
		n, err := c.Conn.Write(p[:min(len(p), writeChunk)])
		written, p = written+n, p[n:]
		if err == nil {
			err = c.extend()
		}
		if err != nil || len(p) == 0 {
			return written, err
		}
	}
}

// Read implements net.Conn.
func (c *progressConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if err == nil {
		err = c.extend()
	}
	return n, err
}
