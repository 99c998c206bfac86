package health

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/gorilla/websocket"
	"github.com/pyserve/pyserve/node/upstream"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// pingData is the ping payload, which the pong echoes (RFC 6455 section 5.5.3).
	pingData = "pyserve"
	// closeWait is the time allowed for the backend's Close reply. The probe has already succeeded by then.
	closeWait = 500 * time.Millisecond
)

// expired is a past deadline, used to unblock I/O.
var expired = time.Unix(1, 0)

// webSocketProbe opens a WebSocket, sends a ping, waits for the pong and closes the WebSocket.
type webSocketProbe struct {
	backend *upstream.Backend
	url     string
	header  http.Header
	timeout time.Duration // used only in error messages; the context enforces it
}

func newWebSocketProbe(b *upstream.Backend, c *resourcev1.HealthCheck, timeout time.Duration) *webSocketProbe {
	scheme := "ws://"
	if b.ChecksOverTLS() {
		scheme = "wss://"
	}
	header := http.Header{}
	for _, h := range withDefaults(c.GetHeaders(), "User-Agent", userAgent) {
		header.Set(h.GetName(), h.GetValue())
	}
	url := scheme + probeHost(b) + cmp.Or(c.GetPath(), "/")
	return &webSocketProbe{backend: b, url: url, header: header, timeout: timeout}
}

func (w *webSocketProbe) probe(ctx context.Context) error {
	conn, err := w.backend.DialCheck(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	// Unblock I/O when ctx is done.
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(expired) })
	defer stop()
	socket, err := w.open(ctx, conn)
	if err != nil {
		return err
	}
	return w.ping(ctx, socket, conn)
}

// open performs the handshake over conn.
func (w *webSocketProbe) open(ctx context.Context, conn net.Conn) (*websocket.Conn, error) {
	bounded := &bounded{Conn: conn, left: maxHead}
	take := func(context.Context, string, string) (net.Conn, error) { return bounded, nil }
	dialer := websocket.Dialer{NetDialContext: take, NetDialTLSContext: take}
	socket, response, err := dialer.DialContext(ctx, w.url, w.header)
	switch {
	case err == nil:
		bounded.unbounded = true // frames are not kept in memory
		return socket, nil
	case errors.Is(err, websocket.ErrBadHandshake) && response.StatusCode == http.StatusSwitchingProtocols:
		return nil, failure("invalid response to the WebSocket handshake")
	case errors.Is(err, websocket.ErrBadHandshake):
		return nil, statusFailure(w.backend, response.StatusCode, "101")
	}
	return nil, err
}

// ping sends a ping and returns nil once the pong arrives, regardless of how the connection closes.
func (w *webSocketProbe) ping(ctx context.Context, socket *websocket.Conn, conn net.Conn) error {
	var cut *time.Timer // non-nil once the pong arrives
	socket.SetPongHandler(func(data string) error {
		if data != pingData || cut != nil {
			return nil // unsolicited pongs are allowed
		}
		cut = time.AfterFunc(closeWait, func() { conn.SetDeadline(expired) })
		return socket.WriteControl(websocket.CloseMessage, websocket.FormatCloseMessage(websocket.CloseNormalClosure, ""), time.Time{})
	})
	err := socket.WriteControl(websocket.PingMessage, []byte(pingData), time.Time{})
	for err == nil {
		_, _, err = socket.NextReader() // skips the backend's messages
	}
	if cut != nil {
		cut.Stop()
		return nil
	}
	var closed *websocket.CloseError
	switch {
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return failure("no pong after " + w.timeout.String())
	case errors.As(err, &closed) && closed.Code == websocket.CloseAbnormalClosure:
		return failure("connection closed before the pong")
	case errors.As(err, &closed):
		return failure(fmt.Sprintf("closed with %d before the pong", closed.Code))
	}
	return err
}

// bounded limits the bytes read from a connection, because the WebSocket library buffers the whole response
// head. It ignores the library's deadlines, which would override the probe's.
type bounded struct {
	net.Conn
	left      int
	unbounded bool
}

func (b *bounded) Read(p []byte) (int, error) {
	if b.unbounded {
		return b.Conn.Read(p)
	}
	if b.left == 0 {
		return 0, failure(fmt.Sprintf("response headers exceed %d KiB", maxHead>>10))
	}
	n, err := b.Conn.Read(p[:min(len(p), b.left)])
	b.left -= n
	return n, err
}

func (b *bounded) SetDeadline(time.Time) error      { return nil }
func (b *bounded) SetReadDeadline(time.Time) error  { return nil }
func (b *bounded) SetWriteDeadline(time.Time) error { return nil }
