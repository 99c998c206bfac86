package store

import (
	"net"
	"sync/atomic"
	"time"
)

// writeChunk is the maximum size of a single write. If one write exceeds rpcTimeout, the link is considered
// broken.
const writeChunk = 64 << 10

// progressConn extends its deadline while data is flowing. raft sets one deadline per RPC, so an entry too
// large for a slow link would otherwise be resent forever and block all later entries.
type progressConn struct {
	net.Conn
	deadline atomic.Pointer[time.Time] // deadline set by raft; monotonic, so unaffected by clock jumps
}

// SetDeadline implements net.Conn.
func (c *progressConn) SetDeadline(t time.Time) error {
	c.deadline.Store(&t)
	return c.Conn.SetDeadline(t)
}

// extend pushes the deadline back to rpcTimeout from now. It never shortens the deadline, because raft allows
// extra time for the receiver to load a snapshot.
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
