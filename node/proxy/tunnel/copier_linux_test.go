package tunnel

import (
	"errors"
	"net"
	"os"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/wire/socket"
)

// slowConn calls before when closeGracefully sets the first deadline.
type slowConn struct {
	*net.TCPConn
	before func()
}

func (c *slowConn) Plain() *socket.Conn { return socket.New(c.TCPConn) }

func (c *slowConn) SetWriteDeadline(at time.Time) error {
	if c.before != nil {
		c.before()
	}
	return c.TCPConn.SetWriteDeadline(at)
}

// A copier that is busy when the close begins must not treat the deadline that wakes it as the one for the peer's response.
func TestBusyCopierWaitsForCloseResponse(t *testing.T) {
	s := newGoroutineSet(Options{})
	defer closeNow(s)
	client, near := tcpPair(t)
	backend, far := tcpPair(t)
	slow := &slowConn{TCPConn: near.(*net.TCPConn)}
	j := startTunnelAs(t, s, Tunnel{Client: slow, Backend: far, WebSocket: true}, client, backend)
	echo(t, client, backend, frame(0x81, true, 1), frame(0x81, false, 1))
	slow.before = func() {
		// This wakes the copier between closing being set and the deadline. It must not send its Close frame yet.
		client.Write(frame(0x81, true, 1))
		backend.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
		if n, err := backend.Read(make([]byte, 15)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("the backend received data early: %d bytes, %v", n, err)
		}
		backend.SetReadDeadline(time.Time{})
	}
	s.Retain(keepNone)
	expect(t, client, "client", serverClose)
	expectClose(t, backend)
	backend.Write(frame(0x88, false, 2))
	client.Write(frame(0x88, true, 2))
	expectEndedByProxy(t, j)
}

func TestNoIdleTimerAfterClose(t *testing.T) {
	_, near := tcpPair(t)
	_, far := tcpPair(t)
	l := newGoroutineTunnel(NewSet(Options{}), Tunnel{Client: near, Backend: far})
	l.close(ErrClosed)
	l.closeWhenIdle(time.Hour)
	if l.timer != nil {
		l.timer.Stop()
		t.Error("a timer was started")
	}
}
