package listener

import (
	"context"
	"crypto/tls"
	"net"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
	"github.com/pyserve/pyserve/node/wire/socket"
)

func countIdle(l *Listener) int {
	l.shards[0].idleWorkers.mu.Lock()
	defer l.shards[0].idleWorkers.mu.Unlock()
	return len(l.shards[0].idleWorkers.waiting)
}

func TestWorkerIsReused(t *testing.T) {
	began, end := make(chan struct{}), make(chan struct{})
	l := startTestListener(t, Options{ConnServer: &testServer{http1: func(net.Conn, *socket.Conn, func() bool) bool {
		began <- struct{}{}
		<-end
		return false
	}}})
	for round := range 3 {
		nodetest.Dial(t, l.Address()).Write([]byte("x"))
		<-began
		if n := countIdle(l); n != 0 {
			t.Errorf("round %d: %d idle workers while one connection is served", round, n)
		}
		end <- struct{}{}
		testenv.Eventually(t, "the worker is idle", func() bool { return countIdle(l) == 1 })
	}
}

// Otherwise an idle connection would retain the worker's large stack.
func TestHTTP2LeavesTheWorker(t *testing.T) {
	began, end := make(chan struct{}), make(chan struct{})
	authority := certtest.New(t)
	l := startTestListener(t, Options{TLS: staticTLS(serverConfig(t, authority)), ConnServer: &testServer{http2: func(*tls.Conn) {
		began <- struct{}{}
		<-end
	}}})
	defer close(end)
	conn, err := tls.Dial("tcp", l.Address(), &tls.Config{RootCAs: authority.Pool(), NextProtos: []string{"h2"}})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	<-began
	testenv.Eventually(t, "the worker is idle", func() bool { return countIdle(l) == 1 })
}

func TestIdleWorkerEnds(t *testing.T) {
	began := make(chan struct{})
	l := newTestListener(t, Options{ConnServer: &testServer{http1: func(net.Conn, *socket.Conn, func() bool) bool {
		began <- struct{}{}
		return false
	}}})
	l.shards[0].idleWorkers.timeout = time.Millisecond
	l.Start()
	defer l.Drain(context.Background())
	nodetest.Dial(t, l.Address())
	<-began
	ended := make(chan struct{})
	go func() { l.conns.Wait(); l.workers.Wait(); close(ended) }()
	select {
	case <-ended:
	case <-time.After(time.Minute):
		t.Error("the worker did not end")
	}
}

func TestIdleWorkerLimit(t *testing.T) {
	began, end := make(chan struct{}), make(chan struct{})
	l := startTestListener(t, Options{ConnServer: &testServer{http1: func(net.Conn, *socket.Conn, func() bool) bool {
		began <- struct{}{}
		<-end
		return false
	}}})
	const extra = 8
	for range maxIdleWorkers + extra {
		nodetest.Dial(t, l.Address())
		<-began
	}
	close(end)
	testenv.Eventually(t, "the limit of idle workers is reached", func() bool { return countIdle(l) == maxIdleWorkers })
	if err := l.Drain(context.Background()); err != nil { // goleak finds remaining goroutines
		t.Error(err)
	}
	if n := countIdle(l); n != 0 {
		t.Errorf("%d idle workers after the drain", n)
	}
}

// idleWorker returns once a worker is waiting for a connection in w. The channel reports whether it received
// one.
func idleWorker(t *testing.T, w *idleWorkers) <-chan bool {
	t.Helper()
	s := w.acquireSlot()
	if s == nil {
		t.Fatal("the worker must end")
	}
	got, waits, first := make(chan bool, 1), make(chan struct{}), true
	go func() {
		s.poll.Wait(func(fd uintptr) bool {
			done := s.taken(fd)
			if first {
				first = false
				close(waits)
			}
			return done
		})
		_, ok := w.releaseSlot(s)
		got <- ok
	}()
	<-waits
	return got
}

// connPair returns a connection to pass to a worker, and its client.
func connPair(t *testing.T) (acceptedConn, net.Conn) {
	t.Helper()
	accepted := make(chan *socket.Conn, 1)
	l := startTestListener(t, Options{ConnServer: &testServer{http1: func(_ net.Conn, tcp *socket.Conn, _ func() bool) bool {
		accepted <- tcp
		return true
	}}})
	client := nodetest.Dial(t, l.Address())
	tcp := <-accepted
	t.Cleanup(func() { tcp.Close() })
	return acceptedConn{tcp: tcp}, client
}

// TestUnusedWorkersEnd keeps one worker busy while another is idle.
func TestUnusedWorkersEnd(t *testing.T) {
	conn, client := connPair(t)
	client.Write([]byte("x"))
	w := idleWorkers{limit: maxIdleWorkers, timeout: time.Hour}
	defer w.close()
	unused, used := idleWorker(t, &w), idleWorker(t, &w)
	w.endUnused() // both just became idle
	if !w.pass(conn) || !<-used {
		t.Fatal("the worker that became idle last got no connection")
	}
	used = idleWorker(t, &w)
	w.endUnused()
	if <-unused {
		t.Error("the unused worker got a connection")
	}
	if !w.pass(conn) || !<-used {
		t.Error("the used worker has ended")
	}
}

func TestWorkerWaitsForDataForAWhile(t *testing.T) {
	conn, _ := connPair(t)
	w := idleWorkers{limit: maxIdleWorkers, timeout: time.Hour, silence: time.NewTimer(time.Hour)} // only the test calls endSilence
	worker := idleWorker(t, &w)
	w.pass(conn)
	w.endSilence()
	w.mu.Lock()
	if s := w.left[0]; s.woken {
		t.Error("the worker was woken at once")
	}
	w.mu.Unlock()
	w.endSilence()
	if !<-worker {
		t.Error("the worker has lost its connection")
	}
	worker = idleWorker(t, &w)
	w.pass(conn)
	w.close()
	if !<-worker {
		t.Error("the worker has lost its connection at the end of the listener")
	}
}

// The timers may fire just before the workers stop, and then wait for them.
func TestTimersAfterWorkersStop(t *testing.T) {
	conn, client := connPair(t)
	client.Write([]byte("x"))
	w := idleWorkers{limit: maxIdleWorkers, timeout: time.Hour}
	worker := idleWorker(t, &w)
	w.endUnused()
	w.pass(conn)
	<-worker
	w.close()
	w.endUnused()
	w.endSilence()
	if w.acquireSlot() != nil {
		t.Error("a worker became idle after the end")
	}
}
