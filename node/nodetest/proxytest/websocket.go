package proxytest

import (
	"crypto/sha1"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gorilla/websocket"
)

// Echo is a WebSocket echo server. Its response headers echo the request's path and X-Forwarded-For.
func Echo(w http.ResponseWriter, r *http.Request) {
	upgrader := websocket.Upgrader{
		Subprotocols: []string{"chat.v2"}, CheckOrigin: func(*http.Request) bool { return true }, EnableCompression: true,
	}
	c, err := upgrader.Upgrade(w, r, http.Header{"X-Path": {r.URL.Path}, "X-From": r.Header["X-Forwarded-For"]})
	if err != nil {
		return
	}
	defer c.Close()
	for {
		kind, message, err := c.ReadMessage()
		var closed *websocket.CloseError
		if errors.As(err, &closed) {
			return // gorilla has already sent a close frame with the same code
		}
		if err != nil || c.WriteMessage(kind, message) != nil {
			return
		}
	}
}

func Dial(t testing.TB, d *websocket.Dialer, url string, header http.Header) (*websocket.Conn, *http.Response) {
	t.Helper()
	c, res, err := d.DialContext(t.Context(), url, header)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.SetReadDeadline(time.Now().Add(20 * time.Second))
	return c, res
}

// CheckWebSocketEcho sends text and binary messages, a ping and a close frame, and checks that the server echoes each one.
func CheckWebSocketEcho(t testing.TB, c *websocket.Conn) {
	t.Helper()
	for _, m := range []struct {
		kind int
		text string
	}{
		{websocket.TextMessage, "grüezi"}, {websocket.BinaryMessage, "\x00\xff"},
		{websocket.BinaryMessage, strings.Repeat("long", 100<<10)}, {websocket.TextMessage, ""},
	} {
		if err := c.WriteMessage(m.kind, []byte(m.text)); err != nil {
			t.Fatal(err)
		}
		kind, got, err := c.ReadMessage()
		if err != nil || kind != m.kind || string(got) != m.text {
			t.Fatalf("got message type %d, %d bytes, error %v", kind, len(got), err)
		}
	}
	pong := ""
	c.SetPongHandler(func(data string) error { pong = data; return nil })
	if err := c.WriteControl(websocket.PingMessage, []byte("are you there"), time.Now().Add(time.Second)); err != nil {
		t.Fatal(err)
	}
	c.WriteMessage(websocket.TextMessage, []byte("after ping"))
	if _, _, err := c.ReadMessage(); err != nil || pong != "are you there" {
		t.Errorf("got pong %q, error %v", pong, err)
	}
	closing := websocket.FormatCloseMessage(4321, "done")
	if err := c.WriteControl(websocket.CloseMessage, closing, time.Now().Add(time.Second)); err != nil {
		t.Fatal(err)
	}
	var closed *websocket.CloseError
	if _, _, err := c.ReadMessage(); !errors.As(err, &closed) || closed.Code != 4321 {
		t.Errorf("close: %v", err)
	}
}

// WebSocketConnect returns the extended CONNECT headers that open a WebSocket (RFC 8441 section 5.1), followed
// by the name-value pairs in more.
func WebSocketConnect(path string, more ...string) []string {
	return append([]string{":method", "CONNECT", ":protocol", "websocket", ":scheme", "https", ":authority", "x", ":path", path,
		"sec-websocket-version", "13"}, more...)
}

// AcceptOf returns the Sec-WebSocket-Accept value for a key (RFC 6455 section 4.2.2).
func AcceptOf(key string) string {
	sum := sha1.Sum([]byte(key + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"))
	return base64.StdEncoding.EncodeToString(sum[:])
}

// Upgrades returns a step that accepts a WebSocket handshake and continues with the given step.
func Upgrades(then Step) Step {
	return func(w *Wire) {
		r, _, ok := w.Request()
		if !ok {
			return
		}
		fmt.Fprintf(w, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: %s\r\n\r\n",
			AcceptOf(r.Header.Get("Sec-Websocket-Key")))
		then(w)
	}
}

// Echoes echoes its input and sends "bye" at EOF.
func Echoes(w *Wire) {
	io.Copy(w, w.In)
	io.WriteString(w, "bye")
}
