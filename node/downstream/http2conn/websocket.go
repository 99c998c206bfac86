package http2conn

import (
	"errors"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/proxy/tunnel"
	"github.com/pyserve/pyserve/node/wire/http2"
)

// StartTunnel responds with 200 and makes the stream one side of a tunnel.
func (s *stream) StartTunnel(r *proxy.Response) *proxy.Failure {
	if f := s.x.AcceptWebSocket(r, s.conn.server.Sweeper, func() error {
		s.encode(http.StatusOK, s.x.Header(r, s.conn.server.Sweeper))
		s.leave()
		return s.sendNow(nil, false, nil)
	}); f != nil {
		return f
	}
	s.tunneled = true
	s.client.Track(nil)
	joined := &streamConn{Stream: s.client, conn: s.conn}
	return s.x.HandOver(joined, nil, joined.end)
}

// streamConn adapts a stream to net.Conn for a tunnel.
type streamConn struct {
	*http2.Stream
	conn   *conn
	closed atomic.Bool
	broken atomic.Bool // a write has failed
}

func (c *streamConn) Read(p []byte) (int, error) {
	n, err := c.Receive(p, true)
	return n, c.orClosed(err)
}

func (c *streamConn) Write(p []byte) (int, error) {
	if err := c.Send(p, false); err != nil {
		c.broken.Store(true)
		return 0, c.orClosed(err)
	}
	return len(p), nil
}

func (c *streamConn) orClosed(err error) error {
	if err != nil && c.closed.Load() {
		return net.ErrClosed
	}
	return err
}

// Close interrupts reads and writes. The stream itself is closed when the tunnel finishes.
func (c *streamConn) Close() error {
	c.closed.Store(true)
	return c.SetDeadline(deadline.Past)
}

// end closes the stream after the tunnel finished with err. Written data is flushed unless a write failed.
func (c *streamConn) end(err error) {
	if (err == nil || errors.Is(err, tunnel.ErrClosed)) && !c.broken.Load() {
		c.SetSendDeadline(time.Time{})
		c.Send(nil, true) // fails only if the client is gone
	}
	c.conn.close(c.Stream)
}

func (c *streamConn) LocalAddr() net.Addr { return c.conn.socket.LocalAddr() }

func (c *streamConn) RemoteAddr() net.Addr { return c.conn.socket.RemoteAddr() }

func (c *streamConn) SetReadDeadline(t time.Time) error {
	c.SetReceiveDeadline(t)
	return nil
}

func (c *streamConn) SetWriteDeadline(t time.Time) error {
	c.SetSendDeadline(t)
	return nil
}

func (c *streamConn) SetDeadline(t time.Time) error {
	c.SetReceiveDeadline(t)
	c.SetSendDeadline(t)
	return nil
}
