package gossip

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// firstByteTimeout is the timeout for reading a connection's first byte. At most maxPending connections may
	// be waiting for their first byte.
	firstByteTimeout = 5 * time.Second
	maxPending       = 128
	// tlsHandshake is the first byte of every TLS connection. A memberlist connection starts with its label
	// marker, 0xf4.
	tlsHandshake = 0x16
)

// connMux lets gossip and TLS share one TCP port. It routes connections by their first byte: TLS to
// handleTLS, and everything else to memberlist, which closes anything it does not recognize.
type connMux struct {
	accepted  <-chan net.Conn
	streams   chan net.Conn
	handleTLS func(net.Conn) // if nil, TLS connections are closed
	timeout   time.Duration
	// pending is a semaphore that limits the number of connections that have not yet sent their first byte.
	pending   chan struct{}
	refused   atomic.Uint64
	detecting sync.WaitGroup
}

func newConnMux(accepted <-chan net.Conn, handleTLS func(net.Conn)) *connMux {
	return &connMux{
		accepted: accepted, streams: make(chan net.Conn), handleTLS: handleTLS,
		timeout: firstByteTimeout, pending: make(chan struct{}, maxPending),
	}
}

// run routes connections until stopped is closed. Once ctx is done, it closes new connections immediately. The
// caller must close the listener before closing stopped, because the listener blocks until each accepted
// connection is received.
func (m *connMux) run(ctx context.Context, stopped <-chan struct{}) {
	defer m.detecting.Wait()
	for {
		select {
		case <-stopped:
			return
		case conn := <-m.accepted:
			select {
			case m.pending <- struct{}{}:
				m.detecting.Go(func() {
					defer func() { <-m.pending }()
					m.route(ctx, conn)
				})
			default:
				m.refused.Add(1)
				_ = conn.Close()
			}
		}
	}
}

// route reads the first byte and dispatches the connection.
func (m *connMux) route(ctx context.Context, conn net.Conn) {
	release := context.AfterFunc(ctx, func() { _ = conn.Close() })
	first := make([]byte, 1)
	err := conn.SetReadDeadline(time.Now().Add(m.timeout))
	if err == nil {
		_, err = conn.Read(first)
	}
	if err == nil {
		err = conn.SetReadDeadline(time.Time{})
	}
	if !release() || err != nil {
		_ = conn.Close()
		return
	}
	peeked := &peekedConn{Conn: conn, first: first}
	if first[0] == tlsHandshake {
		if m.handleTLS == nil {
			m.refused.Add(1)
			_ = conn.Close()
			return
		}
		m.handleTLS(peeked)
		return
	}
	select {
	case m.streams <- peeked:
	case <-ctx.Done():
		_ = conn.Close()
	}
}

// peekedConn is a connection that replays its already consumed first byte.
type peekedConn struct {
	net.Conn
	first []byte
}

// Read implements net.Conn.
func (c *peekedConn) Read(p []byte) (int, error) {
	if len(c.first) == 0 || len(p) == 0 {
		return c.Conn.Read(p)
	}
	n := copy(p, c.first)
	c.first = c.first[n:]
	return n, nil
}
