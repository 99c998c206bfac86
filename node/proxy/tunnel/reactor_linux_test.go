package tunnel

import (
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/wire/batch/batchtest"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// newReactorSet returns a Set that is closed at the end of the test.
func newReactorSet(t testing.TB) *Set {
	s := NewSet(Options{Batcher: batchtest.Batcher()})
	t.Cleanup(func() { closeNow(s) })
	return s
}

func onlyTunnel(t testing.TB, s *Set) *epollTunnel {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	for l := range s.live {
		if p, ok := l.(*epollTunnel); ok && len(s.live) == 1 {
			return p
		}
	}
	t.Fatalf("%d tunnels, want one on a reactor", len(s.live))
	return nil
}

// withLock calls look with the reactor's lock held.
func withLock[T any](p *epollTunnel, look func() T) T {
	p.reactor.mu.Lock()
	defer p.reactor.mu.Unlock()
	return look()
}

// countedConn imitates a backend connection of package upstream.
type countedConn struct {
	net.Conn
	counts atomic.Int32
}

func (c *countedConn) Plain() *socket.Conn { return socket.New(c.Conn.(*net.TCPConn)) }

func (c *countedConn) Detach() io.Closer {
	c.Conn.Close()
	return closerFunc(func() { c.counts.Add(-1) })
}

type closerFunc func()

func (c closerFunc) Close() error {
	c()
	return nil
}

// noDetachConn is counted, but does not support Detach.
type noDetachConn struct{ net.Conn }

func (c noDetachConn) Plain() *socket.Conn { return socket.New(c.Conn.(*net.TCPConn)) }

func TestReactorIsUsedForTCP(t *testing.T) {
	as := map[string]func(net.Conn) net.Conn{
		"net.TCPConn":    func(c net.Conn) net.Conn { return c },
		"socket.Conn":    func(c net.Conn) net.Conn { return socket.New(c.(*net.TCPConn)) },
		"counted":        func(c net.Conn) net.Conn { return &countedConn{Conn: c} },
		"without Detach": func(c net.Conn) net.Conn { return noDetachConn{c} },
		"hidden":         func(c net.Conn) net.Conn { return struct{ net.Conn }{c} },
	}
	for name, wrap := range as {
		t.Run(name, func(t *testing.T) {
			s := newReactorSet(t)
			client, near := tcpPair(t)
			backend, far := tcpPair(t)
			startTunnel(t, s, client, backend, near, wrap(far), nil)
			paired := anyTunnel(s, func(l liveTunnel) bool { _, is := l.(*epollTunnel); return is })
			if want := name != "without Detach" && name != "hidden"; paired != want {
				t.Errorf("uses a reactor: %v, want %v", paired, want)
			}
		})
	}
}

func TestTunnelsAreSpreadOverReactors(t *testing.T) {
	s := newReactorSet(t)
	want := min(runtime.GOMAXPROCS(0), maxReactors)
	for i := range 2 * want {
		if made := len(s.reactors.all); made != min(i, want) {
			t.Errorf("%d reactors for %d pairs", made, i)
		}
		startWebSocket(t, s)
	}
	for i, r := range s.reactors.all {
		if len(r.slots) != 2 {
			t.Errorf("reactor %d has %d pairs, want 2", i, len(r.slots))
		}
	}
}

func descriptors(t testing.TB) int {
	entries, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	return len(entries)
}

func TestNoDescriptorLeaks(t *testing.T) {
	before := descriptors(t)
	s := NewSet(Options{})
	var peers []net.Conn
	for i := range 50 {
		j := startWebSocket(t, s)
		if i%3 == 0 {
			j.client.Close()
			j.backend.Close()
		}
		peers = append(peers, j.client, j.backend)
	}
	closeNow(s)
	for _, c := range peers {
		c.Close()
	}
	if after := descriptors(t); after != before {
		t.Errorf("%d descriptors, before %d", after, before)
	}
	client, near := tcpPair(t)
	backend, far := tcpPair(t)
	client.Close()
	backend.Close()
	if err := s.Start(Tunnel{Client: near, Backend: far}); !errors.Is(err, ErrSetClosed) {
		t.Errorf("start after close: %v", err)
	}
	if after := descriptors(t); after != before {
		t.Errorf("%d descriptors after a rejected Start, before %d", after, before)
	}
}

// An event of an earlier tunnel must not reach the new one in the same slot.
func TestStaleEventIsIgnored(t *testing.T) {
	s := newReactorSet(t)
	s.reactors.limit = 1
	first := startWebSocket(t, s)
	old := onlyTunnel(t, s)
	stale := withLock(old, func() event { return old.event(toBackend) })
	first.client.Close()
	first.backend.Close()
	<-first.done
	testenv.Eventually(t, "the tunnel reaches the state", func() bool { return s.Len() == 0 })

	second := startWebSocket(t, s)
	p := onlyTunnel(t, s)
	fresh := withLock(p, func() event { return p.event(toBackend) })
	if p.reactor != old.reactor || stale.side != fresh.side || stale.generation == fresh.generation {
		t.Fatalf("events %+v and %+v, want the same slot in another generation", stale, fresh)
	}
	if found := withLock(p, func() *epollTunnel { found, _ := p.reactor.lookup(stale); return found }); found != nil {
		t.Error("lookup returned a tunnel for a stale event")
	}
	// As if it arrived in the same batch.
	p.reactor.mu.Lock()
	p.reactor.queue = append(p.reactor.queue, stale)
	p.reactor.mu.Unlock()
	echo(t, second.client, second.backend, frame(0x82, true, 128), frame(0x82, false, 128))
}

// The reactor's own ticks must end an idle tunnel.
func TestIdleTimeoutInRealTime(t *testing.T) {
	s := newReactorSet(t)
	client, near := tcpPair(t)
	backend, far := tcpPair(t)
	const idle = 100 * time.Millisecond
	began := time.Now()
	j := startTunnelAs(t, s, Tunnel{Client: near, Backend: far, Idle: idle}, client, backend)
	if err := <-j.done; !errors.Is(err, ErrIdle) {
		t.Errorf("ended with %v", err)
	}
	if took := time.Since(began); took < idle {
		t.Errorf("ended after %v", took)
	}
}

// newManualReactor returns a Set whose only reactor has no goroutine and a buffer of 16 bytes. The test calls
// its methods.
func newManualReactor(t *testing.T) (*Set, *reactor) {
	t.Helper()
	r, err := openReactor()
	if err != nil {
		t.Fatal(err)
	}
	close(r.done) // there is no goroutine to wait for
	r.buffer = r.buffer[:16]
	s := newReactorSet(t)
	s.reactors.limit, s.reactors.all = 1, []*reactor{r}
	return s, r
}

// waitForData waits until fd has n bytes to read.
func waitForData(t *testing.T, fd int32, n int) {
	t.Helper()
	testenv.Eventually(t, "the tunnel reaches the state", func() bool {
		have, err := unix.IoctlGetInt(int(fd), unix.SIOCINQ)
		return err == nil && have >= n
	})
}

func TestBusySideIsQueuedOnce(t *testing.T) {
	s, r := newManualReactor(t)
	client, near := tcpPair(t)
	backend, far := tcpPair(t)
	startTunnel(t, s, client, backend, near, far, nil)
	p := onlyTunnel(t, s)
	message := []byte("0123456789abcdefghijklmnopqrstuvwxyz0123456789abcdefghijklmnopqrstuvwxyz")
	client.Write(message)
	waitForData(t, p.halves[toBackend].fd, len(message))
	for range 3 { // as if more data arrived each time
		withLock(p, func() bool { p.handleEvent(toBackend, unix.EPOLLIN); return true })
	}
	if n := withLock(p, func() int { return len(r.queue) }); n != 1 {
		t.Errorf("queued %d times", n)
	}
	if n := p.halves[toBackend].bytes.Load(); n != 16 {
		t.Errorf("%d bytes were read, want 16", n)
	}
	withLock(p, func() bool { p.advance(toBackend); return true }) // as startClosing does
	if n := withLock(p, func() int { return len(r.queue) }); n != 1 {
		t.Errorf("queued %d times", n)
	}
	for r.round() {
	}
	expect(t, backend, "backend", message)
}

// However many tunnels are busy, a round must end soon, so that new events are processed.
func TestRoundIsBounded(t *testing.T) {
	s, r := newManualReactor(t)
	message := make([]byte, 1000*len(r.buffer))
	for range maxEvents {
		client, near := tcpPair(t)
		backend, far := tcpPair(t)
		startTunnel(t, s, client, backend, near, far, nil)
		client.Write(message)
		backend.Write(message)
	}
	for l := range s.live {
		for d := range l.(*epollTunnel).halves {
			waitForData(t, l.(*epollTunnel).halves[d].fd, len(message))
		}
	}
	moved := func() uint64 {
		sum := s.Totals()
		return (sum.ToBackend.Bytes + sum.ToClient.Bytes) / uint64(len(r.buffer))
	}
	testenv.Eventually(t, "the tunnel reaches the state", func() bool {
		r.round()
		r.mu.Lock()
		defer r.mu.Unlock()
		return len(r.queue)+len(r.current)-r.served == 2*maxEvents
	})
	for range 4 {
		before := moved()
		r.round()
		if n := moved() - before; n >= 2*maxEvents {
			t.Errorf("%d reads in a round", n)
		}
	}
	for l := range s.live { // each tunnel must have been served
		if now := l.totals(); now.ToBackend.Bytes < 2*16 || now.ToClient.Bytes < 2*16 {
			t.Errorf("a tunnel has forwarded only %v", now)
		}
	}
}

// The connections fall back to goroutines, so the kernel must not report their events to the reactor.
func TestFailedRegisterRemovesSocket(t *testing.T) {
	_, r := newManualReactor(t)
	client, near := tcpPair(t)
	defer near.Close()
	defer client.Close()
	fd, err := duplicateSocket(near.(*net.TCPConn))
	if err != nil {
		t.Fatal(err)
	}
	file, err := os.Open(os.Args[0])
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	plain, err := unix.FcntlInt(file.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	p := &epollTunnel{reactor: r}
	p.halves[toBackend].fd, p.halves[toClient].fd = fd, int32(plain)
	defer p.closeSockets()
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.register(p); !errors.Is(err, syscall.EPERM) {
		t.Fatalf("registering a file: %v", err)
	}
	client.Write([]byte("x"))
	if _, err := near.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	if n := r.poll.Poll(r.events[:]); n != 0 {
		t.Errorf("the kernel reports %d events", n)
	}
}

func TestRegisterAfterStop(t *testing.T) {
	s := NewSet(Options{})
	r := s.reactors.forNewTunnel()
	closeNow(s)
	p := &epollTunnel{reactor: r}
	for d := range p.halves {
		_, end := tcpPair(t)
		defer end.Close()
		var err error
		if p.halves[d].fd, err = duplicateSocket(end.(*net.TCPConn)); err != nil {
			t.Fatal(err)
		}
	}
	defer p.closeSockets()
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.register(p); err == nil {
		t.Error("register succeeded after stop")
	}
}

// limitDescriptors leaves the process n free file descriptors, until the test ends or back is called.
func limitDescriptors(t *testing.T, n int) (back func()) {
	t.Helper()
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	back = sync.OnceFunc(func() {
		if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(back)
	free := make([]int, n+1) // the kernel assigns the lowest free numbers
	for i := range free {
		var err error
		if free[i], err = unix.Dup(0); err != nil {
			t.Fatal(err)
		}
		defer unix.Close(free[i])
	}
	scarce := unix.Rlimit{Cur: uint64(free[n]), Max: limit.Max}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &scarce); err != nil {
		t.Fatal(err)
	}
	return back
}

// An epollTunnel needs two additional descriptors, and a reactor one.
func TestGoroutinesAreUsedWithoutDescriptors(t *testing.T) {
	for name, c := range map[string]struct {
		reactor bool
		left    int
	}{
		"for a reactor": {false, 0}, "for the client's side": {true, 0}, "for the backend's side": {true, 1},
	} {
		t.Run(name, func(t *testing.T) {
			s := newReactorSet(t)
			if s.reactors.limit = 1; c.reactor {
				s.reactors.forNewTunnel()
			}
			client, near := tcpPair(t)
			backend, far := tcpPair(t)
			before := descriptors(t)
			back := limitDescriptors(t, c.left)
			j := startTunnel(t, s, client, backend, near, far, nil)
			back()
			if anyTunnel(s, func(l liveTunnel) bool { _, is := l.(*epollTunnel); return is }) {
				t.Error("the tunnel uses a reactor")
			}
			if after := descriptors(t); after != before {
				t.Errorf("%d descriptors, before %d", after, before)
			}
			echo(t, client, backend, []byte("hello"), []byte("there"))
			client.Close()
			backend.Close()
			if err := <-j.done; err != nil {
				t.Error(err)
			}
		})
	}
}

// BenchmarkIdleEpollTunnel reports the memory of an idle tunnel, including its share of the Set and the reactors.
func BenchmarkIdleEpollTunnel(b *testing.B) {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		b.Fatal(err)
	}
	n := min(10_000, int(limit.Cur-100)/4) // each tunnel has two sockets, and their peers two more
	for b.Loop() {
		empty := memoryInUse()
		peers, ends := make([]net.Conn, 2*n), make([]net.Conn, 2*n)
		for i := range peers {
			peers[i], ends[i] = tcpPair(b)
		}
		half := (memoryInUse() - empty) / 2 // the memory of package net for one end of each connection
		s := NewSet(Options{})
		for i := 0; i < len(ends); i += 2 {
			if err := s.Start(Tunnel{Client: ends[i], Backend: ends[i+1], WebSocket: true}); err != nil {
				b.Fatal(err)
			}
		}
		clear(ends)
		b.ReportMetric(float64(memoryInUse()-empty-half)/float64(n), "B/tunnel")
		b.ReportMetric(float64(n), "tunnels")
		closeNow(s)
		for _, c := range peers {
			c.Close()
		}
	}
}

func memoryInUse() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc + m.StackInuse)
}
