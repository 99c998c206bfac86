package tunnel

import (
	"bytes"
	"context"
	"errors"
	"io"
	"maps"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/wire/batch/batchtest"
)

var (
	serverClose = []byte{0x88, 2, 0x03, 0xe9} // 1001
	keepNone    = func(any) bool { return false }
)

// forEachImplementation runs a test with each implementation that supports TCP.
func forEachImplementation(t *testing.T, test func(t *testing.T, newSet func(Options) *Set)) {
	for name, newSet := range implementations(t) {
		t.Run(name, func(t *testing.T) {
			test(t, func(o Options) *Set {
				o.Batcher = batchtest.Batcher()
				s := newSet(o)
				t.Cleanup(func() { closeNow(s) })
				return s
			})
		})
	}
}

// forEachWebSocket runs a test with a WebSocket in each implementation.
func forEachWebSocket(t *testing.T, test func(t *testing.T, s *Set, j *testTunnel)) {
	forEachImplementation(t, func(t *testing.T, newSet func(Options) *Set) {
		s := newSet(Options{})
		test(t, s, startWebSocket(t, s))
	})
}

func closeNow(s *Set) int {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return s.Close(ctx)
}

// newGoroutineSet returns a Set without reactors.
func newGoroutineSet(o Options) *Set {
	s := NewSet(o)
	s.reactors.stop()
	return s
}

// startWebSocket starts a WebSocket over TCP.
func startWebSocket(t *testing.T, s *Set) *testTunnel {
	t.Helper()
	client, near := tcpPair(t)
	backend, far := tcpPair(t)
	deadline := time.Now().Add(time.Minute)
	client.SetDeadline(deadline)
	backend.SetDeadline(deadline)
	return startTunnelAs(t, s, Tunnel{Client: near, Backend: far, WebSocket: true}, client, backend)
}

func expect(t *testing.T, c net.Conn, what string, bytesWanted []byte) {
	t.Helper()
	got := make([]byte, len(bytesWanted))
	if n, err := io.ReadFull(c, got); err != nil || !bytes.Equal(got, bytesWanted) {
		t.Fatalf("%s: got % x, %v, want % x", what, got[:n], err, bytesWanted)
	}
}

// expectClose reads a masked Close frame with status 1001.
func expectClose(t *testing.T, c net.Conn) {
	t.Helper()
	got := make([]byte, 8)
	if _, err := io.ReadFull(c, got); err != nil || got[0] != 0x88 || got[1] != 0x82 || got[6]^got[2] != 0x03 || got[7]^got[3] != 0xe9 {
		t.Fatalf("got % x, %v, want a masked Close 1001", got, err)
	}
}

func expectEOF(t *testing.T, c net.Conn) {
	t.Helper()
	if rest, err := io.ReadAll(c); err != nil || len(rest) > 0 {
		t.Errorf("got % x, %v, want the end", rest, err)
	}
}

func expectEndedByProxy(t *testing.T, j *testTunnel) {
	t.Helper()
	if err := <-j.done; !errors.Is(err, ErrClosed) {
		t.Errorf("ended with %v", err)
	}
}

func anyTunnel(s *Set, is func(liveTunnel) bool) bool {
	s.mu.Lock()
	all := slices.Collect(maps.Keys(s.live))
	s.mu.Unlock()
	return slices.ContainsFunc(all, is)
}

// startPiped starts a WebSocket for tests with fake time. Its peers read until the end, and respond to Close frames if responds
// is set. at is called when the client receives its Close frame.
func startPiped(t *testing.T, s *Set, owner any, responds bool, at func(time.Duration)) *testTunnel {
	start := time.Now()
	client, near := net.Pipe()
	backend, far := net.Pipe()
	peer := func(c net.Conn, response []byte, size int, at func(time.Duration)) {
		got := make([]byte, size)
		if _, err := io.ReadFull(c, got); err != nil {
			return
		}
		at(time.Since(start))
		if responds {
			c.Write(response)
		}
		io.Copy(io.Discard, c)
	}
	j := startTunnelAs(t, s, Tunnel{Client: near, Backend: far, WebSocket: true, Owner: owner}, client, backend)
	go peer(client, frame(0x88, true, 2), 4, at)
	go peer(backend, frame(0x88, false, 2), 8, func(time.Duration) {})
	return j
}

func echo(t testing.TB, client, backend net.Conn, message, response []byte) {
	if _, err := client.Write(message); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(backend, message); err != nil {
		t.Fatal(err)
	}
	if _, err := backend.Write(response); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(client, response); err != nil {
		t.Fatal(err)
	}
}

func newEchoer(t testing.TB, s *Set) (once func()) {
	client, near := tcpPair(t)
	backend, far := tcpPair(t)
	startTunnelAs(t, s, Tunnel{Client: near, Backend: far, WebSocket: true}, client, backend)
	message, response := frame(0x82, true, 128), frame(0x82, false, 128)
	return func() { echo(t, client, backend, message, response) }
}
