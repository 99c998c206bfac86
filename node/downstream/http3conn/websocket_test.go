package http3conn_test

import (
	"bufio"
	"io"
	"strings"
	"testing"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/quicvarint"

	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
)

// nextFrame reads a frame.
func nextFrame(t testing.TB, in *bufio.Reader) (kind uint64, payload string) {
	t.Helper()
	kind, err := quicvarint.Read(in)
	size, _ := quicvarint.Read(in)
	b := make([]byte, size)
	if _, readErr := io.ReadFull(in, b); err != nil || readErr != nil {
		t.Fatal(err, readErr)
	}
	return kind, string(b)
}

// openWebSocket opens a stream with the RFC 9220 handshake.
func openWebSocket(t testing.TB, c *raw) *quic.Stream {
	t.Helper()
	s, err := c.OpenStreamSync(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	s.Write(headers(":method", "CONNECT", ":protocol", "websocket", ":scheme",
		"https", ":authority", "x", ":path", "/chat", "sec-websocket-version", "13"))
	return s
}

func TestHTTP3WebSocket(t *testing.T) {
	b, _ := Scripted(t, Upgrades(Echoes))
	s := openWebSocket(t, start(t, RootSite(b.Port())).connect(t))
	in := bufio.NewReader(s)
	if kind, section := nextFrame(t, in); kind != 1 || !strings.HasPrefix(section, "\x00\x00\xd9") { // :status 200
		t.Fatalf("frame %d %q", kind, section)
	}
	for _, text := range []string{"hello", "again"} {
		s.Write(append(frame(0x21, "unknown"), frame(0, text)...))
		if kind, got := nextFrame(t, in); kind != 0 || got != text {
			t.Errorf("frame %d %q, want %q", kind, got, text)
		}
	}
	s.Close()
	if _, got := nextFrame(t, in); got != "bye" {
		t.Errorf("after the client's end: %q", got)
	}
	if _, err := in.ReadByte(); err != io.EOF {
		t.Errorf("the end of the WebSocket: %v", err)
	}
}

// A backend that does not upgrade must not appear to open a WebSocket.
func TestHTTP3WebSocketIsDeclined(t *testing.T) {
	b := CannedBackend(t, Sized("hello"))
	s := openWebSocket(t, start(t, RootSite(b.Port())).connect(t))
	if o := await(s); o.fields[":status"] != "502" {
		t.Error(o)
	}
}
