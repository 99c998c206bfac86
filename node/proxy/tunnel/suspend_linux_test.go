package tunnel

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// moveAll hands all tunnels over from one Set to another, as during a process replacement.
func moveAll(t *testing.T, from, to *Set, ended func(Summary)) (moved int) {
	t.Helper()
	for s := range from.Suspend() {
		client, backend := connOf(t, s.Client), connOf(t, s.Backend)
		s.Release()
		moved++
		err := to.Start(Tunnel{
			Client: client, Backend: backend, FromClient: s.State.ToBackend.Pending, FromBackend: s.State.ToClient.Pending,
			WebSocket: s.WebSocket, Idle: s.State.Idle, Owner: s.Owner, State: &s.State, Ended: ended,
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return moved
}

func connOf(t *testing.T, fd int) net.Conn {
	t.Helper()
	dup, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	f := os.NewFile(uintptr(dup), "tunnel")
	defer f.Close()
	c, err := net.FileConn(f)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// TestNoByteIsLostBetweenProcesses moves busy tunnels between two Sets, also while their peers accept no data.
func TestNoByteIsLostBetweenProcesses(t *testing.T) {
	sets := [2]*Set{NewSet(Options{}), NewSet(Options{})}
	defer closeNow(sets[0])
	defer closeNow(sets[1])
	const size = 1 << 20
	var transfers sync.WaitGroup
	for seed := range uint64(4) {
		client, near := tcpPair(t)
		backend, far := tcpPair(t)
		if err := sets[0].Start(Tunnel{Client: near, Backend: far, FromClient: []byte("early")}); err != nil {
			t.Fatal(err)
		}
		transfers.Go(func() { sendAndCompare(t, client, backend, []byte("early"), size, seed) })
		transfers.Go(func() { sendAndCompare(t, backend, client, nil, size, seed+100) })
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		transfers.Wait()
	}()
	moved := 0
	for i := 0; ; i++ {
		select {
		case <-done:
			if moved == 0 {
				t.Error("no tunnel was moved")
			}
			return
		default:
			moved += moveAll(t, sets[i%2], sets[(i+1)%2], nil)
		}
	}
}

func sendAndCompare(t *testing.T, from, to net.Conn, early []byte, size int, seed uint64) {
	data := make([]byte, size)
	random := rand.New(rand.NewPCG(seed, seed))
	for i := range data {
		data[i] = byte(random.Uint32())
	}
	go func() {
		for rest := data; len(rest) > 0; {
			n := min(len(rest), 1+random.IntN(100<<10))
			if _, err := from.Write(rest[:n]); err != nil {
				t.Error(err)
				return
			}
			rest = rest[n:]
		}
		from.(*net.TCPConn).CloseWrite()
	}()
	got, err := io.ReadAll(to)
	if want := append(early, data...); err != nil || !bytes.Equal(got, want) {
		t.Errorf("received %d bytes and %v, want %d bytes as sent", len(got), err, len(want))
	}
}

// TestStateMovesWithATunnel moves a tunnel within a frame and after a half-close.
func TestStateMovesWithATunnel(t *testing.T) {
	before, after := NewSet(Options{}), NewSet(Options{})
	defer closeNow(before)
	defer closeNow(after)
	client, near := tcpPair(t)
	backend, far := tcpPair(t)
	first := make(chan Summary, 1)
	if err := before.Start(Tunnel{
		Client: near, Backend: far, WebSocket: true, Idle: time.Hour, Ended: func(s Summary) { first <- s },
	}); err != nil {
		t.Fatal(err)
	}
	message := frame(0x82, true, 100)
	client.Write(message[:50])
	expect(t, backend, "half of a frame", message[:50])
	second := make(chan Summary, 1)
	if n := moveAll(t, before, after, func(s Summary) { second <- s }); n != 1 {
		t.Fatalf("%d tunnels were moved", n)
	}
	if s := <-first; !errors.Is(s.Err, ErrPassedOn) || s.ToBackend.Bytes != 50 {
		t.Errorf("the first part ended with %+v", s)
	}
	client.Write(message[50:])
	expect(t, backend, "the other half", message[50:])
	// The Close frame can only be sent if the position within the frame is known.
	after.Retain(keepNone)
	expect(t, client, "Close 1001", serverClose)
	expectClose(t, backend)
	client.Write(frame(0x88, true, 2))
	backend.Write(frame(0x88, false, 2))
	if s := <-second; s.ToBackend.Messages != 1 || s.ToBackend.Bytes != uint64(len(message)-50) {
		t.Errorf("the second part ended with %+v", s)
	}
}

func TestResumedTunnelContinues(t *testing.T) {
	s := NewSet(Options{})
	defer closeNow(s)
	j := startWebSocket(t, s)
	for suspended := range s.Suspend() {
		j.client.Write([]byte("x"))
		suspended.Resume()
	}
	expect(t, j.backend, "a byte from the time of the suspension", []byte("x"))
}

// TestSuspendedTunnelEndsAfterResume ends a tunnel whose sockets another process may use at that moment.
func TestSuspendedTunnelEndsAfterResume(t *testing.T) {
	s := NewSet(Options{Spread: time.Nanosecond})
	defer closeNow(s)
	j := startWebSocket(t, s)
	for suspended := range s.Suspend() {
		s.Retain(keepNone)
		s.sweeps.Wait()
		j.client.SetReadDeadline(time.Now().Add(time.Millisecond))
		if n, err := j.client.Read(make([]byte, 1)); n > 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("a suspended tunnel sent %d bytes, %v", n, err)
		}
		j.client.SetReadDeadline(time.Time{})
		suspended.Resume()
	}
	expect(t, j.client, "Close 1001", serverClose)
}

func TestNewTunnelIsPassedOn(t *testing.T) {
	s := NewSet(Options{})
	defer closeNow(s)
	accept := false
	var got Suspended
	s.HandOver(func(p Suspended) bool {
		got = p
		return accept
	})
	_, near := tcpPair(t)
	backend, far := tcpPair(t)
	if err := s.Start(Tunnel{Client: near, Backend: far, FromClient: []byte("a")}); err != nil {
		t.Fatal(err)
	}
	expect(t, backend, "data of a tunnel that was refused", []byte("a"))
	accept = true
	_, near = tcpPair(t)
	_, far = tcpPair(t)
	ended := make(chan Summary, 1)
	err := s.Start(Tunnel{Client: near, Backend: far, FromClient: []byte("b"), Ended: func(s Summary) { ended <- s }})
	if err != nil || !errors.Is((<-ended).Err, ErrPassedOn) || string(got.State.ToBackend.Pending) != "b" || s.Len() != 1 {
		t.Errorf("%v, %+v, %d tunnels", err, got, s.Len())
	}
}

// TestStartingTunnelIsPassedOn starts a handover while a tunnel is starting. The tunnel must not be left
// behind.
func TestStartingTunnelIsPassedOn(t *testing.T) {
	s := NewSet(Options{})
	defer closeNow(s)
	s.reactors.limit = 1
	r := s.reactors.forNewTunnel()
	_, near := tcpPair(t)
	_, far := tcpPair(t)
	const pause = 50 * time.Millisecond // enough to reach the lock
	var both sync.WaitGroup
	r.mu.Lock()
	both.Go(func() {
		if err := s.Start(Tunnel{Client: near, Backend: far}); err != nil {
			t.Error(err)
		}
	})
	time.Sleep(pause)
	both.Go(func() {
		s.HandOver(func(Suspended) bool { return true })
		for suspended := range s.Suspend() {
			suspended.Release()
		}
	})
	time.Sleep(pause)
	r.mu.Unlock()
	both.Wait()
	if n := s.Len(); n != 0 {
		t.Errorf("%d tunnels have stayed", n)
	}
}
