package tunnel

import (
	"bytes"
	"context"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
)

func TestGracefulClose(t *testing.T) {
	forEachWebSocket(t, func(t *testing.T, s *Set, j *testTunnel) {
		j.client.Write(frame(0x81, true, 7))
		expect(t, j.backend, "backend", frame(0x81, true, 7))
		j.backend.Write(frame(0x81, false, 300))
		expect(t, j.client, "client", frame(0x81, false, 300))
		s.Retain(keepNone)
		expect(t, j.client, "client", serverClose)
		expectClose(t, j.backend)
		// Frames between the proxy's Close and the peer's are discarded.
		j.client.Write(append(frame(0x82, true, 70000), frame(0x88, true, 2)...))
		j.backend.Write(append(frame(0x81, false, 9), frame(0x88, false, 2)...))
		expectEndedByProxy(t, j)
		expectEOF(t, j.client)
		expectEOF(t, j.backend)
		if want := (Totals{ToBackend: Traffic{13, 1}, ToClient: Traffic{304, 1}}); j.passed != want || s.Totals() != want {
			t.Errorf("passed %v, totals %v, want %v", j.passed, s.Totals(), want)
		}
	})
}

func TestCloseAfterCurrentFrame(t *testing.T) {
	forEachWebSocket(t, func(t *testing.T, s *Set, j *testTunnel) {
		up, down := frame(0x82, true, 70000), frame(0x82, false, 300)
		j.client.Write(up[:5]) // within the extended length
		expect(t, j.backend, "backend", up[:5])
		j.backend.Write(down[:100])
		expect(t, j.client, "client", down[:100])
		s.Retain(keepNone)
		testenv.Eventually(t, "the tunnel reaches the state", func() bool { return anyTunnel(s, isClosing) })
		j.client.Write(append(bytes.Clone(up[5:]), frame(0x81, true, 1)...))
		expect(t, j.backend, "backend", up[5:])
		expectClose(t, j.backend)
		j.backend.Write(append(bytes.Clone(down[100:]), frame(0x81, false, 1)...))
		expect(t, j.client, "client", down[100:])
		expect(t, j.client, "client", serverClose)
		j.client.Write(frame(0x88, true, 0))
		j.backend.Write(frame(0x88, false, 0))
		expectEndedByProxy(t, j)
		expectEOF(t, j.client)
		expectEOF(t, j.backend)
	})
}

func TestCloseStartedByClient(t *testing.T) {
	forEachWebSocket(t, func(t *testing.T, s *Set, j *testTunnel) {
		theirs := []byte{0x88, 2, 0x0f, 0xa0} // 4000
		j.client.Write(frame(0x88, true, 2))
		expect(t, j.backend, "backend", frame(0x88, true, 2))
		// The tunnel updates its state shortly after forwarding the data.
		testenv.Eventually(t, "the tunnel reaches the state", func() bool { return anyTunnel(s, clientCloseForwarded) })
		s.Retain(keepNone)
		last := frame(0x81, false, 10)
		j.backend.Write(append(bytes.Clone(last), theirs...))
		expect(t, j.client, "client", append(last, theirs...))
		expectEndedByProxy(t, j)
		expectEOF(t, j.client)
		expectEOF(t, j.backend)
	})
}

func TestInvalidFramesAreForwardedAndAborted(t *testing.T) {
	forEachWebSocket(t, func(t *testing.T, s *Set, j *testTunnel) {
		j.client.Write([]byte("not a frame"))
		expect(t, j.backend, "backend", []byte("not a frame"))
		j.backend.Write([]byte("nor this"))
		expect(t, j.client, "client", []byte("nor this"))
		s.Retain(keepNone)
		expectEndedByProxy(t, j)
		expectEOF(t, j.client)
		expectEOF(t, j.backend)
	})
}

func TestCloseOfHalfClosedTunnel(t *testing.T) {
	forEachWebSocket(t, func(t *testing.T, s *Set, j *testTunnel) {
		j.backend.(*net.TCPConn).CloseWrite()
		expectEOF(t, j.client)
		s.Retain(keepNone)
		expectClose(t, j.backend)
		expectEndedByProxy(t, j) // the backend has closed its write side, so the tunnel must not wait for a response
	})
}

// The client disconnects within a frame, so the backend receives no Close frame and will not respond with one.
func TestNoWaitForSideWithoutCloseFrame(t *testing.T) {
	testenv.Long(t, "has a real time limit")
	forEachWebSocket(t, func(t *testing.T, s *Set, j *testTunnel) {
		up, down := frame(0x82, true, 1000), frame(0x82, false, 1000)
		j.client.Write(up[:500])
		expect(t, j.backend, "backend", up[:500])
		j.backend.Write(down[:500])
		expect(t, j.client, "client", down[:500])
		began := time.Now()
		s.Retain(keepNone)
		testenv.Eventually(t, "the tunnel reaches the state", func() bool { return anyTunnel(s, isClosing) })
		j.client.(*net.TCPConn).CloseWrite()
		testenv.Eventually(t, "the tunnel reaches the state", func() bool { return anyTunnel(s, clientEndedWithoutClose) })
		j.backend.Write(down[500:])
		expect(t, j.client, "client", down[500:])
		expect(t, j.client, "client", serverClose)
		expectEndedByProxy(t, j)
		if took := time.Since(began); took >= frameTimeout+closeTimeout {
			t.Errorf("ended after %v", took)
		}
	})
}

// No Close frame may be inserted into other protocols.
func TestOtherProtocolsAreAborted(t *testing.T) {
	testenv.Long(t, "waits for real timeouts")
	forEachImplementation(t, func(t *testing.T, newSet func(Options) *Set) {
		s := newSet(Options{})
		client, near := tcpPair(t)
		backend, far := tcpPair(t)
		j := startTunnel(t, s, client, backend, near, far, nil)
		s.Retain(keepNone)
		expectEndedByProxy(t, j)
		expectEOF(t, client)
		expectEOF(t, backend)
	})
}

func TestGracefulCloseOverTLS(t *testing.T) {
	s := NewSet(Options{})
	client, near := tlsPair(t)
	backend, far := tlsPair(t)
	j := startTunnelAs(t, s, Tunnel{Client: near, Backend: far, WebSocket: true}, client, backend)
	message := frame(0x82, true, 100<<10)
	client.Write(message)
	expect(t, backend, "backend", message)
	s.Retain(keepNone)
	expect(t, client, "client", serverClose)
	expectClose(t, backend)
	client.Write(frame(0x88, true, 2))
	backend.Write(frame(0x88, false, 2))
	expectEndedByProxy(t, j)
}

func TestCloseTimeout(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := NewSet(Options{})
		start := time.Now()
		j := startPiped(t, s, nil, false, func(time.Duration) {})
		s.Retain(keepNone)
		expectEndedByProxy(t, j)
		if took := time.Since(start); took != frameTimeout+closeTimeout {
			t.Errorf("ended after %v", took)
		}
	})
}

func TestFrameTimeout(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := NewSet(Options{})
		client, near := net.Pipe()
		backend, far := net.Pipe()
		j := startTunnelAs(t, s, Tunnel{Client: near, Backend: far, WebSocket: true}, client, backend)
		half := frame(0x82, true, 1000)[:500]
		go client.Write(half)
		expect(t, backend, "backend", half)
		s.Retain(keepNone)
		expect(t, client, "client", serverClose)
		got, err := io.ReadAll(backend)
		if err != nil || len(got) > 0 {
			t.Errorf("within a frame, the backend received % x, %v", got, err)
		}
		expectEndedByProxy(t, j)
	})
}

// The backend's Close frame was in transit when Retain ended the tunnel, so the peers finish the close themselves.
func TestFrameMayTakeLongerAfterPeerClose(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := NewSet(Options{})
		client, near := net.Pipe()
		backend, far := net.Pipe()
		j := startTunnelAs(t, s, Tunnel{Client: near, Backend: far, WebSocket: true}, client, backend)
		message := frame(0x82, true, 1000)
		go client.Write(message[:500])
		expect(t, backend, "backend", message[:500])
		go backend.Write(serverClose[:1])
		expect(t, client, "client", serverClose[:1])
		s.Retain(keepNone)
		<-time.After(frameTimeout / 2)
		go backend.Write(serverClose[1:])
		expect(t, client, "client", serverClose[1:])
		<-time.After(frameTimeout)
		rest := append(message[500:], frame(0x88, true, 2)...)
		go client.Write(rest)
		expect(t, backend, "backend", rest)
		expectEndedByProxy(t, j)
	})
}

func TestCloseIsEvenForWebSockets(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := NewSet(Options{})
		received := make(chan time.Duration, 19)
		for range 19 {
			startPiped(t, s, nil, true, func(at time.Duration) { received <- at })
		}
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), 40*time.Second)
		defer cancel()
		start := time.Now()
		if ended := s.Close(ctx); ended != 19 {
			t.Errorf("%d ended, want 19", ended)
		}
		// Of the additional 20 s, 10 s pass first. The remaining 10 s and a tenth of the first 20 s are for closing 19 tunnels.
		for i := range 19 {
			if at, want := <-received, 10*time.Second+time.Duration(i+1)*600*time.Millisecond; at != want {
				t.Errorf("Close frame %d received after %v, want %v", i, at, want)
			}
		}
		if took := time.Since(start); took != 21400*time.Millisecond {
			t.Errorf("closed after %v", took)
		}
	})
}

func TestCloseMeetsDeadline(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := NewSet(Options{})
		var all sync.WaitGroup
		for range 50 {
			j := startPiped(t, s, nil, false, func(time.Duration) {})
			all.Go(func() { expectEndedByProxy(t, j) })
		}
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
		defer cancel()
		start := time.Now()
		s.Close(ctx)
		all.Wait()
		if took := time.Since(start); took != 4*time.Second {
			t.Errorf("closed after %v", took)
		}
	})
}

func TestCloseAfterClosesNewTunnelsGracefully(t *testing.T) {
	forEachImplementation(t, func(t *testing.T, newSet func(Options) *Set) {
		s := newSet(Options{})
		last, closed := make(chan struct{}), make(chan struct{})
		go func() {
			defer close(closed)
			s.CloseAfter(t.Context(), last)
		}()
		<-s.closeStarted
		j := startWebSocket(t, s)
		expect(t, j.client, "client", serverClose)
		expectClose(t, j.backend)
		j.client.Write(frame(0x88, true, 0))
		j.backend.Write(frame(0x88, false, 0))
		expectEndedByProxy(t, j)
		select {
		case <-closed:
			t.Error("CloseAfter returned before last was closed")
		default:
		}
		close(last)
		<-closed
	})
}

func TestMessagesDoNotAllocate(t *testing.T) {
	testenv.SkipIfRace(t, "it drops what is in pools")
	forEachImplementation(t, func(t *testing.T, newSet func(Options) *Set) {
		s := newSet(Options{})
		once := newEchoer(t, s)
		once()
		if allocs := testing.AllocsPerRun(2000, once); allocs >= 1 {
			t.Errorf("%v allocations per message and response", allocs)
		}
		if got := s.Totals(); got.ToBackend.Messages < 2001 || got.ToBackend.Bytes != got.ToBackend.Messages*136 {
			t.Errorf("counted %v", got)
		}
	})
}

func BenchmarkEcho(b *testing.B) {
	for name, newSet := range implementations(b) {
		b.Run(name, func(b *testing.B) {
			s := newSet(Options{})
			b.Cleanup(func() { closeNow(s) })
			once := newEchoer(b, s)
			b.ReportAllocs()
			for b.Loop() {
				once()
			}
		})
	}
}

// The backend receives no Close frame within a frame, so the tunnel must not wait for its response.
func TestClientDisconnectsWithinFrame(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := NewSet(Options{})
		client, near := net.Pipe()
		backend, far := net.Pipe()
		start := time.Now()
		j := startTunnelAs(t, s, Tunnel{Client: near, Backend: far, WebSocket: true}, client, backend)
		half := frame(0x82, true, 1000)[:500]
		go client.Write(half)
		expect(t, backend, "backend", half)
		s.Retain(keepNone)
		expect(t, client, "client", serverClose)
		synctest.Wait() // the tunnel waits for the rest of the frame
		client.Close()
		expectEndedByProxy(t, j)
		if took := time.Since(start); took != 0 {
			t.Errorf("ended after %v", took)
		}
	})
}

// Supervisors often kill a process 10 s after SIGTERM, and 5 s may have passed before Close.
func TestCloseOfManyWebSockets(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := NewSet(Options{})
		const n = 3000
		received := make(chan time.Duration, n)
		for range n {
			startPiped(t, s, nil, true, func(at time.Duration) { received <- at })
		}
		client, near := net.Pipe()
		backend, far := net.Pipe()
		other := startTunnel(t, s, client, backend, near, far, nil)
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		go s.Close(ctx)
		for range n {
			if at := <-received; at > 2*time.Second {
				t.Fatalf("Close frame received after %v", at)
			}
		}
		select {
		case <-other.done:
			t.Error("a tunnel of another protocol was aborted with them")
		case <-time.After(7 * time.Second):
		}
		client.Close()
		backend.Close()
		<-other.done
	})
}
