package tunnel

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
)

// The exact times at which a Set ends its tunnels are tested with pipes and fake time. The tests in this file use TCP and both
// implementations, and check only that no tunnel ends early and that all end.

// startOverTCP starts a WebSocket whose peers read until the end, and respond to Close frames if responds is set. at is called
// when the client receives its Close frame.
func startOverTCP(t *testing.T, s *Set, owner any, responds bool, at func(time.Duration)) *testTunnel {
	start := time.Now()
	client, near := tcpPair(t)
	backend, far := tcpPair(t)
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
		c.Close()
	}
	j := startTunnelAs(t, s, Tunnel{Client: near, Backend: far, WebSocket: true, Owner: owner}, client, backend)
	go peer(client, frame(0x88, true, 2), 4, at)
	go peer(backend, frame(0x88, false, 2), 8, func(time.Duration) {})
	return j
}

func TestCloseOverTCPIsEvenForWebSockets(t *testing.T) {
	forEachImplementation(t, func(t *testing.T, newSet func(Options) *Set) {
		t.Parallel()
		s := newSet(Options{})
		const n = 9
		received := make(chan time.Duration, n)
		start := time.Now()
		for range n {
			startOverTCP(t, s, nil, true, func(time.Duration) { received <- time.Since(start) })
		}
		ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
		defer cancel()
		start = time.Now()
		if ended := s.Close(ctx); ended != n {
			t.Errorf("%d ended, want %d", ended, n)
		}
		for i := range n {
			if at, earliest := <-received, time.Duration(i+1)*40*time.Millisecond; at < earliest-time.Millisecond {
				t.Errorf("Close frame %d received after %v, want %v", i, at, earliest)
			}
		}
	})
}

func TestCloseOverTCPMeetsDeadline(t *testing.T) {
	testenv.Long(t, "has a real time limit")
	forEachImplementation(t, func(t *testing.T, newSet func(Options) *Set) {
		t.Parallel()
		s := newSet(Options{})
		var all []*testTunnel
		for range 20 {
			all = append(all, startOverTCP(t, s, nil, false, func(time.Duration) {}))
		}
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		start := time.Now()
		s.Close(ctx)
		if took := time.Since(start); took > frameTimeout {
			t.Errorf("closed after %v", took)
		}
		for _, j := range all {
			expectEndedByProxy(t, j)
		}
	})
}

func TestRetainOverTCP(t *testing.T) {
	forEachImplementation(t, func(t *testing.T, newSet func(Options) *Set) {
		t.Parallel()
		s := newSet(Options{Spread: 400 * time.Millisecond})
		received := make(chan time.Duration, 4)
		var removed []*testTunnel
		var start time.Time
		for range 4 {
			removed = append(removed, startOverTCP(t, s, "removed", true, func(time.Duration) { received <- time.Since(start) }))
			startOverTCP(t, s, "kept", true, func(time.Duration) {})
		}
		start = time.Now()
		s.Retain(func(owner any) bool { return owner == "kept" })
		for i := range 4 {
			if at, earliest := <-received, time.Duration(i)*100*time.Millisecond; at < earliest-time.Millisecond {
				t.Errorf("Close frame %d received after %v, want %v", i, at, earliest)
			}
		}
		for _, j := range removed {
			expectEndedByProxy(t, j)
		}
		testenv.Eventually(t, "the tunnel reaches the state", func() bool { return s.Len() == 4 })
		if count := closeNow(s); count != 4 {
			t.Errorf("%d ended, want 4", count)
		}
	})
}

func TestCloseOverTCPAbortsEvenly(t *testing.T) {
	forEachImplementation(t, func(t *testing.T, newSet func(Options) *Set) {
		t.Parallel()
		s := newSet(Options{})
		ends := make(chan error, 9)
		times := make(chan time.Time, 9)
		for range 9 {
			client, near := tcpPair(t)
			backend, far := tcpPair(t)
			j := startTunnel(t, s, client, backend, near, far, nil)
			go func() {
				err := <-j.done
				times <- time.Now()
				ends <- err
			}()
		}
		start := time.Now() // before the context computes its deadline
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		if count := s.Close(ctx); count != 9 {
			t.Errorf("%d ended, want 9", count)
		}
		for i := range 9 {
			if err := <-ends; !errors.Is(err, ErrClosed) {
				t.Errorf("ended with %v", err)
			}
			if at, earliest := (<-times).Sub(start), time.Second+time.Duration(i+1)*100*time.Millisecond; at < earliest-time.Millisecond {
				t.Errorf("tunnel %d ended after %v, want %v", i, at, earliest)
			}
		}
	})
}

func TestCloseOverTCPReturnsAfterLastTunnel(t *testing.T) {
	forEachImplementation(t, func(t *testing.T, newSet func(Options) *Set) {
		s := newSet(Options{})
		client, near := tcpPair(t)
		backend, far := tcpPair(t)
		j := startTunnel(t, s, client, backend, near, far, nil)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		closed := make(chan int)
		go func() { closed <- s.Close(ctx) }()
		client.Close()
		backend.Close()
		if count := <-closed; count != 0 || ctx.Err() != nil {
			t.Errorf("%d ended, %v", count, ctx.Err())
		}
		if err := <-j.done; err != nil {
			t.Error(err)
		}
	})
}

func TestCloseOverTCPWithoutDeadline(t *testing.T) {
	forEachImplementation(t, func(t *testing.T, newSet func(Options) *Set) {
		s := newSet(Options{})
		client, near := tcpPair(t)
		backend, far := tcpPair(t)
		j := startTunnel(t, s, client, backend, near, far, nil)
		ctx, cancel := context.WithCancel(t.Context())
		closed := make(chan int)
		go func() { closed <- s.Close(ctx) }()
		cancel()
		if count := <-closed; count != 1 {
			t.Errorf("%d ended, want 1", count)
		}
		if err := <-j.done; !errors.Is(err, ErrClosed) {
			t.Error(err)
		}
		expectEOF(t, client)
		expectEOF(t, backend)
	})
}
