package http3conn

import (
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/quic-go/quic-go"

	"github.com/pyserve/pyserve/node/proxy"
)

// StartTunnel responds with 200 and makes the stream one side of a tunnel.
func (t *stream) StartTunnel(r *proxy.Response) *proxy.Failure {
	if f := t.x.AcceptWebSocket(r, t.server.Sweeper, func() error {
		t.leave()
		_, err := t.quic.Write(appendHeaders(t.in.wire[:0], http.StatusOK, t.x.Header(r, t.server.Sweeper)))
		return err
	}); f != nil {
		return f
	}
	t.tunneled = true
	t.conn.enterTunnel()
	client := &tunnelConn{conn: t.conn, quic: t.quic, frames: t.r.frames}
	return t.x.HandOver(client, nil, client.ended)
}

// tunnelConn adapts a stream to net.Conn, carrying data in DATA frames (RFC 9114 section 4.4).
type tunnelConn struct {
	conn   *conn
	quic   *quic.Stream
	frames frames
	out    []byte // write buffer, kept up to maxKeptFrame

	// writing is held during a write, so that the stream is not closed concurrently.
	writing sync.Mutex
}

// maxKeptFrame is the maximum size in bytes of the write buffer retained by an idle tunnel.
const maxKeptFrame = 1 << 10

func (c *tunnelConn) ended(error) { c.conn.leave() }

func (c *tunnelConn) Read(p []byte) (int, error) {
	for c.frames.left == 0 || c.frames.kind != frameData {
		if err := c.frames.skip(); err != nil {
			return 0, err
		}
		if err := c.frames.next(); err != nil {
			return 0, err
		}
		if c.frames.kind == frameHeaders {
			err := &connError{codeFrameUnexpected, "HEADERS in a tunnel"}
			c.conn.fail(err)
			return 0, err
		}
		if c.frames.left > 0 {
			continue
		}
		if err := c.conn.countIdle(); err != nil {
			c.conn.fail(err)
			return 0, err
		}
	}
	return c.frames.Read(p)
}

func (c *tunnelConn) Write(p []byte) (int, error) {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.out = append(appendFrameHeader(c.out[:0], frameData, len(p)), p...)
	header := len(c.out) - len(p)
	n, err := c.quic.Write(c.out)
	if cap(c.out) > maxKeptFrame {
		c.out = nil
	}
	return max(0, n-header), err
}

// CloseWrite closes the sending direction.
func (c *tunnelConn) CloseWrite() error { return c.quic.Close() }

// Close interrupts reads and writes. Written data is delivered unless a write is blocked.
func (c *tunnelConn) Close() error {
	c.quic.CancelRead(codeNoError)
	if !c.writing.TryLock() {
		c.quic.CancelWrite(codeRequestCancelled)
		return nil
	}
	defer c.writing.Unlock()
	return c.quic.Close()
}

func (c *tunnelConn) LocalAddr() net.Addr { return c.conn.quic.LocalAddr() }

func (c *tunnelConn) RemoteAddr() net.Addr { return c.conn.quic.RemoteAddr() }

func (c *tunnelConn) SetDeadline(t time.Time) error { return c.quic.SetDeadline(t) }

func (c *tunnelConn) SetReadDeadline(t time.Time) error { return c.quic.SetReadDeadline(t) }

func (c *tunnelConn) SetWriteDeadline(t time.Time) error { return c.quic.SetWriteDeadline(t) }
