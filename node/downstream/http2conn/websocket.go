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

// A WebSocket over HTTP/2 begins with CONNECT and :protocol (RFC 8441). The backend gets an HTTP/1.1 GET with Upgrade and a new
// key, and its 101 becomes a 200.

var errNotSwitched = errors.New("the backend did not change to WebSocket")

// notSwitched is the failure of a backend that does not accept the handshake. Its 2xx response must not be forwarded: for the
// client, a 2xx would open the WebSocket.
func (s *stream) notSwitched() *proxy.Failure {
	return &proxy.Failure{
		Class: proxy.ClassUpstreamBefore, Status: http.StatusBadGateway, Message: "The backend does not speak WebSocket here.", Err: errNotSwitched,
	}
}

// StartTunnel responds with 200 and makes the stream one side of a tunnel.
func (s *stream) StartTunnel(a *proxy.Response) *proxy.Failure {
	x := s.x
	if !s.handshake.Accepted(a.Upstream) {
		return s.notSwitched()
	}
	s.encodeFinal(http.StatusOK, a)
	if !s.Arm(&s.Timer, deadline.PhaseBody, s.conn.server.After(writeTimeout)) {
		return x.ResponseFailure(errNotSwitched)
	}
	x.BeginResponse(http.StatusOK)
	if err := s.sendNow(nil, false, false); err != nil {
		return x.WriteFailure(err)
	}
	if !s.Arm(&s.Timer, deadline.PhaseNone, 0) {
		return x.ResponseFailure(errNotSwitched)
	}
	s.tunneled = true
	s.client.Track(nil)
	joined := &streamConn{Stream: s.client, conn: s.conn}
	return x.HandOver(joined, nil, joined.end)
}

// streamConn is a stream as a net.Conn, for a tunnel.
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

// Close interrupts reads and writes. The stream itself ends when the tunnel has.
func (c *streamConn) Close() error {
	c.closed.Store(true)
	return c.SetDeadline(deadline.Past)
}

// end ends the stream. err is why the tunnel has ended. What was written is sent, unless a write has failed.
func (c *streamConn) end(err error) {
	if (err == nil || errors.Is(err, tunnel.ErrEnded)) && !c.broken.Load() {
		c.SetSendDeadline(time.Time{})
		c.Send(nil, true) // the error means that the client has gone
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
