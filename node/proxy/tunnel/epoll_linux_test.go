package tunnel

import (
	"bytes"
	"errors"
	"io"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/wire/socket"
)

func TestBackendSlotIsReleasedAtEnd(t *testing.T) {
	s := newReactorSet(t)
	client, near := tcpPair(t)
	backend, far := tcpPair(t)
	counted := &countedConn{Conn: far}
	counted.counts.Store(1)
	j := startTunnel(t, s, client, backend, near, counted, nil)
	echo(t, client, backend, []byte("hello"), []byte("there"))
	if n := counted.counts.Load(); n != 1 {
		t.Errorf("the live tunnel counts %d times", n)
	}
	client.Close()
	backend.Close()
	if err := <-j.done; err != nil {
		t.Error(err)
	}
	if n := counted.counts.Load(); n != 0 {
		t.Errorf("the ended tunnel counts %d times", n)
	}
}

func TestMemoryPerEpollTunnel(t *testing.T) {
	s := newReactorSet(t)
	startWebSocket(t, s)
	if size := unsafe.Sizeof(epollTunnel{}); size > 288 {
		t.Errorf("an epollTunnel takes %d bytes", size)
	}
	p := onlyTunnel(t, s)
	withLock(p, func() int {
		for d := range p.halves {
			if p.halves[d].pending != nil {
				t.Errorf("%s holds a buffer", direction(d).from())
			}
		}
		return 0
	})
}

// If a peer does not read, the tunnel holds at most one buffer, and no data is lost.
func TestBackpressure(t *testing.T) {
	for d := range direction(2) {
		t.Run("from the "+d.from(), func(t *testing.T) {
			s := newReactorSet(t)
			client, near := tcpPair(t)
			backend, far := tcpPair(t)
			j := startTunnel(t, s, client, backend, near, far, nil)
			src, dst := client, backend
			if d == toClient {
				src, dst = dst, src
			}
			message := make([]byte, 64<<20) // more than the socket buffers hold
			io.ReadFull(stream(1), message)
			sent := make(chan error, 1)
			go func() {
				_, err := src.Write(message)
				sent <- errors.Join(err, src.(*net.TCPConn).CloseWrite())
			}()
			p := onlyTunnel(t, s)
			held := func() bool { return withLock(p, func() bool { return p.halves[d].pending != nil }) }
			testenv.Eventually(t, "the tunnel reaches the state", held)
			// The other direction still works.
			dst.Write([]byte("still here"))
			expect(t, src, "source", []byte("still here"))
			pendingSize := withLock(p, func() int {
				if b := p.halves[d].pending; b != nil { // nil for a moment when the socket buffers grow
					return len(*b)
				}
				return 0
			})
			if pendingSize > largeBufferSize {
				t.Errorf("%d bytes are pending, want at most one buffer", pendingSize)
			}
			dst.(*net.TCPConn).CloseWrite()
			got, err := io.ReadAll(dst)
			if err != nil || !bytes.Equal(got, message) {
				t.Fatalf("got %d bytes, %v, want the %d that were sent", len(got), err, len(message))
			}
			if err := errors.Join(<-sent, <-j.done); err != nil {
				t.Error(err)
			}
		})
	}
}

// The rest of the frame is forwarded before the Close frame. Later data is discarded.
func TestCloseWithSlowPeer(t *testing.T) {
	s := newReactorSet(t)
	j := startWebSocket(t, s)
	message := frame(0x82, true, 32<<20)
	sent := make(chan error, 1)
	go func() {
		_, err := j.client.Write(append(bytes.Clone(message), frame(0x88, true, 2)...))
		sent <- err
	}()
	p := onlyTunnel(t, s)
	testenv.Eventually(t, "the tunnel reaches the state", func() bool {
		return withLock(p, func() bool { return p.halves[toBackend].pending != nil })
	})
	s.Retain(keepNone)
	// A busy machine needs longer than frameTimeout for the message, so the close time is set in the future.
	testenv.Eventually(t, "the tunnel reaches the state", func() bool { return withLock(p, func() bool { return p.closing }) })
	withLock(p, func() bool { p.closeStartedAt += time.Hour; return true })
	expect(t, j.client, "client", serverClose)
	expect(t, j.backend, "backend", message)
	expectClose(t, j.backend)
	j.backend.Write(frame(0x88, false, 2))
	expectEndedByProxy(t, j)
	if err := <-sent; err != nil {
		t.Error(err)
	}
}

// A blocked Ended callback delays no other tunnel, but Close waits for it.
func TestBlockedCallbackDelaysOnlyClose(t *testing.T) {
	s := NewSet(Options{})
	s.reactors.limit = 1
	release, received := make(chan struct{}), make(chan struct{})
	client, near := tcpPair(t)
	backend, far := tcpPair(t)
	if err := s.Start(Tunnel{Client: near, Backend: far, Ended: func(Summary) { close(received); <-release }}); err != nil {
		t.Fatal(err)
	}
	client.Close()
	backend.Close()
	<-received
	once := newEchoer(t, s)
	once()
	closed := make(chan int)
	go func() { closed <- closeNow(s) }()
	testenv.Eventually(t, "the tunnel reaches the state", func() bool { return s.Len() == 1 })
	select {
	case <-closed:
		t.Error("Close did not wait for the callback")
	default:
	}
	close(release)
	if ended := <-closed; ended > 2 {
		t.Errorf("%d ended", ended)
	}
}

// The client has closed its write side before the reset, so neither a read nor a write reports it.
func TestResetAfterHalfClose(t *testing.T) {
	s := newReactorSet(t)
	client, near := tcpPair(t)
	backend, far := tcpPair(t)
	j := startTunnel(t, s, client, backend, near, far, nil)
	client.(*net.TCPConn).CloseWrite()
	expectEOF(t, backend)
	client.(*net.TCPConn).SetLinger(0)
	client.Close()
	if err := <-j.done; !errors.Is(err, syscall.ECONNRESET) && !errors.Is(err, syscall.EPIPE) {
		t.Errorf("ended with %v", err)
	}
}

// A read stops at urgent data, although more data follows.
func TestUrgentData(t *testing.T) {
	s := newReactorSet(t)
	client, near := tcpPair(t)
	backend, far := tcpPair(t)
	startTunnel(t, s, client, backend, near, far, nil)
	raw, err := client.(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	for _, part := range []struct {
		text  string
		flags int
	}{{"before", 0}, {"!", unix.MSG_OOB}, {"after", 0}} {
		if err := raw.Control(func(fd uintptr) { err = unix.Send(int(fd), []byte(part.text), part.flags) }); err != nil {
			t.Fatal(err)
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	expect(t, backend, "backend", []byte("beforeafter"))
}

// checkTimeoutsAfter checks the timeouts as if the graceful close had begun the given time ago.
func (p *epollTunnel) checkTimeoutsAfter(since time.Duration) {
	p.reactor.checkTimeouts(withLock(p, func() time.Duration { return p.closeStartedAt }) + since)
}

func TestEpollCloseTimeouts(t *testing.T) {
	testenv.Long(t, "has a real time limit")
	t.Run("no response", func(t *testing.T) {
		s := newReactorSet(t)
		j := startWebSocket(t, s)
		p := onlyTunnel(t, s)
		s.Retain(keepNone)
		expect(t, j.client, "client", serverClose)
		expectClose(t, j.backend)
		p.checkTimeoutsAfter(frameTimeout + closeTimeout - 1)
		if withLock(p, func() bool { return p.ended }) {
			t.Error("ended early")
		}
		p.checkTimeoutsAfter(frameTimeout + closeTimeout)
		expectEndedByProxy(t, j)
	})
	t.Run("a frame that never ends", func(t *testing.T) {
		s := newReactorSet(t)
		j := startWebSocket(t, s)
		p := onlyTunnel(t, s)
		half := frame(0x82, true, 1000)[:500]
		j.client.Write(half)
		expect(t, j.backend, "backend", half)
		s.Retain(keepNone)
		expect(t, j.client, "client", serverClose)
		p.checkTimeoutsAfter(frameTimeout - 1)
		if withLock(p, func() bool { return p.ended }) {
			t.Error("ended early")
		}
		p.checkTimeoutsAfter(frameTimeout)
		expectEOF(t, j.backend)
		expectEndedByProxy(t, j)
	})
	t.Run("peers that close by themselves", func(t *testing.T) {
		s := newReactorSet(t)
		j := startWebSocket(t, s)
		p := onlyTunnel(t, s)
		j.client.Write(frame(0x88, true, 2))
		expect(t, j.backend, "backend", frame(0x88, true, 2))
		testenv.Eventually(t, "the tunnel reaches the state", func() bool { return clientCloseForwarded(p) })
		s.Retain(keepNone)
		testenv.Eventually(t, "the tunnel reaches the state", func() bool { return isClosing(p) })
		p.checkTimeoutsAfter(frameTimeout + closeTimeout - 1)
		if withLock(p, func() bool { return p.ended }) {
			t.Error("ended early")
		}
		p.checkTimeoutsAfter(frameTimeout + closeTimeout)
		expectEndedByProxy(t, j)
		expectEOF(t, j.client)
	})
	t.Run("a client that goes in a frame", func(t *testing.T) {
		s := newReactorSet(t)
		j := startWebSocket(t, s)
		half := frame(0x82, true, 1000)[:500]
		j.client.Write(half)
		expect(t, j.backend, "backend", half)
		began := time.Now()
		s.Retain(keepNone)
		expect(t, j.client, "client", serverClose)
		j.client.Close()
		expectEndedByProxy(t, j)
		if took := time.Since(began); took >= frameTimeout+closeTimeout {
			t.Errorf("ended after %v", took)
		}
	})
}

func TestEpollIdleTimeout(t *testing.T) {
	s := newReactorSet(t)
	client, near := tcpPair(t)
	backend, far := tcpPair(t)
	j := startTunnel(t, s, client, backend, near, far, nil)
	p := onlyTunnel(t, s)
	now := withLock(p, func() time.Duration { return p.lastActive })
	look := func(after time.Duration) (ended bool) {
		p.reactor.checkTimeouts(now + after)
		return withLock(p, func() bool { return p.ended })
	}
	// The reactor also checks the timeouts in real time, but that advances by seconds only.
	for i := range 3 {
		src, dst := client, backend
		if i == 1 {
			src, dst = dst, src
		}
		src.Write([]byte("x"))
		expect(t, dst, "other side", []byte("x"))
		withLock(p, func() bool { p.activeSinceTick = true; return true }) // a real tick may have reset it
		if look(time.Duration(i+1) * 40 * time.Minute) {
			t.Fatal("ended although it was active")
		}
	}
	if look(3*time.Hour - time.Second) {
		t.Error("ended early")
	}
	if !look(3 * time.Hour) {
		t.Error("did not end")
	}
	if err := <-j.done; !errors.Is(err, ErrIdle) {
		t.Errorf("ended with %v", err)
	}
	expectEOF(t, client)
	expectEOF(t, backend)
}

// While the other side does not accept data, the source is not read, so no read reports its reset.
func TestResetDuringBackpressure(t *testing.T) {
	for d := range direction(2) {
		t.Run("from the "+d.from(), func(t *testing.T) {
			s := newReactorSet(t)
			client, near := tcpPair(t)
			backend, far := tcpPair(t)
			j := startTunnel(t, s, client, backend, near, far, nil)
			p := onlyTunnel(t, s)
			src := client
			if d == toClient {
				src = backend
			}
			var sending sync.WaitGroup
			sending.Go(func() { src.Write(make([]byte, 64<<20)) })
			testenv.Eventually(t, "the tunnel reaches the state", func() bool {
				return withLock(p, func() bool { return p.halves[d].pending != nil })
			})
			src.(*net.TCPConn).SetLinger(0)
			src.Close()
			sending.Wait()
			testenv.Eventually(t, "the tunnel reaches the state", func() bool {
				p.reactor.checkTimeouts(time.Since(p.reactor.began)) // repeated until it has an effect
				return withLock(p, func() bool { return p.ended })
			})
			if err := <-j.done; !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("ended with %v", err)
			}
		})
	}
}

// Both peers have sent everything, including FIN, when the tunnel starts. The small send buffers make the larger writes
// short.
func TestDataAndEOFArriveBeforeStart(t *testing.T) {
	forEachImplementation(t, func(t *testing.T, newSet func(Options) *Set) {
		s := newSet(Options{})
		for _, size := range []int{0, 1, 1000, largeBufferSize, largeBufferSize + 1} {
			client, near := tcpPair(t)
			backend, far := tcpPair(t)
			data := bytes.Repeat([]byte("0123456"), size)[:size]
			for peer, ours := range map[net.Conn]net.Conn{client: near, backend: far} {
				ours.(*net.TCPConn).SetWriteBuffer(4 << 10)
				if _, err := peer.Write(data); err != nil {
					t.Fatal(err)
				}
				peer.(*net.TCPConn).CloseWrite()
			}
			j := startTunnelAs(t, s, Tunnel{Client: near, Backend: far}, client, backend)
			for _, peer := range []net.Conn{client, backend} {
				if got, err := io.ReadAll(peer); err != nil || !bytes.Equal(got, data) {
					t.Errorf("received %d bytes, %v, want %d", len(got), err, size)
				}
			}
			want := Traffic{Bytes: uint64(size)}
			if err := <-j.done; err != nil || j.passed != (Totals{want, want}) {
				t.Errorf("%d bytes: tunnel ended with %+v, %v", size, j.passed, err)
			}
		}
	})
}

func TestShortExchangeTakesOneRound(t *testing.T) {
	s, r := newManualReactor(t)
	client, near := tcpPair(t)
	backend, far := tcpPair(t)
	nearFD, _ := socket.New(near.(*net.TCPConn)).Descriptor()
	io.WriteString(client, "ping")
	waitForData(t, int32(nearFD), len("ping"))
	startTunnelAs(t, s, Tunnel{Client: near, Backend: far}, client, backend)
	tunnel := r.slots[0].tunnel
	if n := tunnel.totals().ToBackend.Bytes; n != 4 {
		t.Fatalf("Start forwarded %d bytes, want 4", n)
	}
	expect(t, backend, "request", []byte("ping"))

	io.WriteString(backend, "pong")
	backend.Close()
	testenv.Eventually(t, "the FIN has arrived", func() bool {
		events, _ := socket.Poll(uintptr(tunnel.halves[toClient].fd), unix.POLLRDHUP)
		return events != 0
	})
	r.round()
	if r.served != 0 || tunnel.halves[toClient].step != stepDone {
		t.Fatalf("step %d after %d queued reads, want EOF to be forwarded with the data", tunnel.halves[toClient].step, r.served)
	}
	expect(t, client, "response", []byte("pong"))
	expectEOF(t, client)
}
