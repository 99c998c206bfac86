package listener

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/nodetest"
)

// newShardedListener binds a listener as on a machine with 32 cores.
func newShardedListener(t *testing.T, o Options) *Listener {
	t.Helper()
	before := runtime.GOMAXPROCS(32)
	t.Cleanup(func() { runtime.GOMAXPROCS(before) })
	o.shards = maxShards // whatever the open file limit is
	l, err := Bind(t.Context(), "127.0.0.1:0", o)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// queueClients fills the accept queue of a listener that has not started. Each client sends first.
func queueClients(t *testing.T, l *Listener, n int, first string) []net.Conn {
	t.Helper()
	clients := make([]net.Conn, n)
	for i := range clients {
		clients[i] = nodetest.Dial(t, l.Address())
		io.WriteString(clients[i], first)
	}
	return clients
}

func TestShardsFollowCoresAndOpenFileLimit(t *testing.T) {
	var original syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &original); err != nil {
		t.Fatal(err)
	}
	defer syscall.Setrlimit(syscall.RLIMIT_NOFILE, &original)
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))

	for _, c := range []struct {
		cores int
		files uint64
		want  int
	}{
		{cores: 32, files: 600, want: 1},
		{cores: 32, files: 1024, want: 1},
		{cores: 32, files: 4096, want: 4},
		{cores: 3, files: 4096, want: 2},
		{cores: 32, files: 16384, want: 16},
		{cores: 64, files: 32768, want: 16},
	} {
		if c.files > original.Max {
			continue
		}
		limit := syscall.Rlimit{Cur: c.files, Max: original.Max}
		if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
			t.Fatal(err)
		}
		runtime.GOMAXPROCS(c.cores)
		if got := (Options{}).withDefaults().shards; got != c.want {
			t.Errorf("%d cores, %d open files: %d shards, want %d", c.cores, c.files, got, c.want)
		}
	}
}

func TestEveryShardParksAndResumes(t *testing.T) {
	server := newParkingServer()
	l := newShardedListener(t, Options{ConnServer: server})
	l.Start()
	var clients []net.Conn
	for i := range 200 { // one at a time, so that both ends' descriptors alternate
		clients = append(clients, nodetest.Dial(t, l.Address()))
		io.WriteString(clients[i], "x")
		<-server.received
	}
	waitForParked(t, l, len(clients))
	for i := range l.shards {
		if n := len(parkedIn(&l.shards[i].parked)); n < len(clients)/len(l.shards)/2 {
			t.Errorf("shard %d has %d of %d connections", i, n, len(clients))
		}
	}

	const message = "abc" + string(finalByte)
	drained := drainInBackground(t, l, context.Background())
	var sending sync.WaitGroup
	for _, c := range clients {
		sending.Go(func() { io.WriteString(c, message) })
	}
	for range len(clients) * len(message) {
		<-server.received
	}
	sending.Wait()
	if err := <-drained; err != nil {
		t.Error(err)
	}
}

func TestBacklogIsAcceptedConcurrently(t *testing.T) {
	// The TLS callback runs on the accepting goroutine. It blocks from the moment that a second one
	// exists, until both are inside it.
	var inside atomic.Int32
	release := make(chan struct{})
	l := newShardedListener(t, Options{ConnServer: &closingServer{ended: make(chan struct{}, 100)}})
	l.tls = func() *tls.Config {
		if l.extraAcceptors.Load() > 0 {
			inside.Add(1)
			<-release
		}
		return nil
	}
	clients := queueClients(t, l, 100, "x")
	l.Start()
	defer drain(t, l)

	testenv.Eventually(t, "two goroutines accept", func() bool { return inside.Load() == 2 })
	close(release)
	for _, c := range clients {
		io.ReadAll(c)
	}
	testenv.Eventually(t, "only the accept loop remains", func() bool { return l.extraAcceptors.Load() == 0 })
}

func TestBacklogRespectsConnectionLimit(t *testing.T) {
	const limit = minHeadroom + 30
	server := &testServer{}
	l := newShardedListener(t, Options{ConnServer: server, Limit: NewLimit(limit, nil)})
	clients := queueClients(t, l, limit+20, "GET")
	l.Start()
	defer drain(t, l)

	testenv.Eventually(t, "a connection waits", func() bool { return l.limit.isWaiting() && l.extraAcceptors.Load() == 0 })
	// A goroutine that is preempted after it has checked the headroom admits one more.
	if n := l.Connections(); n < limit || n >= limit+len(l.shards) {
		t.Errorf("%d connections, want about %d", n, limit)
	}
	for _, c := range clients {
		io.WriteString(c, strings.TrimPrefix(request, "GET"))
	}
	for i, c := range clients {
		if response, err := io.ReadAll(c); !strings.Contains(string(response), " 200 OK") {
			t.Errorf("client %d received %q, %v", i, response, err)
		}
	}
}

// As in an upgrade, the old listener drains while both accept from the same socket.
func TestBacklogSurvivesHandover(t *testing.T) {
	old := newShardedListener(t, Options{ConnServer: &testServer{}})
	file, err := old.Socket().File()
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	inherited, err := net.FileListener(file)
	if err != nil {
		t.Fatal(err)
	}
	next := newShardedListener(t, Options{ConnServer: &testServer{}, Socket: inherited.(*net.TCPListener)})
	clients := queueClients(t, old, 120, request)

	old.Start()
	next.Start()
	defer drain(t, next)
	drain(t, old)
	for i, c := range clients {
		if response, err := io.ReadAll(c); !strings.Contains(string(response), " 200 OK") {
			t.Errorf("client %d received %q, %v", i, response, err)
		}
	}
}
