package peer

import (
	"net"
	"sync"
	"sync/atomic"
)

// connQueue is a net.Listener for connections accepted elsewhere. It closes connections beyond
// maxConnections.
type connQueue struct {
	waiting  chan net.Conn
	closed   chan struct{}
	once     sync.Once
	slots    chan struct{}
	rejected atomic.Uint64
}

func newConnQueue() *connQueue {
	return &connQueue{
		waiting: make(chan net.Conn, maxConnections), closed: make(chan struct{}), slots: make(chan struct{}, maxConnections),
	}
}

func (d *connQueue) add(conn net.Conn) {
	select {
	case <-d.closed:
		_ = conn.Close()
		return
	default:
	}
	select {
	case d.slots <- struct{}{}: // waiting has the same capacity, so the send cannot block
		d.waiting <- &queuedConn{Conn: conn, release: func() { <-d.slots }}
	default:
		d.rejected.Add(1)
		_ = conn.Close()
	}
}

// drain closes the connections that were not accepted before Close.
func (d *connQueue) drain() {
	for {
		select {
		case conn := <-d.waiting:
			_ = conn.Close()
		default:
			return
		}
	}
}

// Accept implements net.Listener.
func (d *connQueue) Accept() (net.Conn, error) {
	select {
	case conn := <-d.waiting:
		return conn, nil
	case <-d.closed:
		return nil, net.ErrClosed
	}
}

// Close unblocks Accept.
func (d *connQueue) Close() error {
	d.once.Do(func() { close(d.closed) })
	return nil
}

// Addr implements net.Listener. The address is unused.
func (d *connQueue) Addr() net.Addr { return &net.TCPAddr{} }

// queuedConn is a connection that counts toward maxConnections until it is closed.
type queuedConn struct {
	net.Conn
	once    sync.Once
	release func()
}

// Close closes the connection.
func (v *queuedConn) Close() error {
	v.once.Do(v.release)
	return v.Conn.Close()
}
