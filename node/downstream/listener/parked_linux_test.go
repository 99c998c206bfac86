package listener

import (
	"context"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// parkingServer is a ConnServer that parks the connection after each byte, and closes it after finalByte or
// EOF.
type parkingServer struct {
	idleServer
	received chan byte
	ended    chan struct{} // large enough for all connections of a test
}

const finalByte = '.'

func newParkingServer() *parkingServer {
	return &parkingServer{received: make(chan byte), ended: make(chan struct{}, 256)}
}

func (d *parkingServer) Serve(conn net.Conn, _ *socket.Conn, _ netip.Addr, _ func() bool) (resume func() bool) {
	return func() bool {
		b := make([]byte, 1)
		if n, _ := conn.Read(b); n == 1 {
			if d.received <- b[0]; b[0] != finalByte {
				return true
			}
		}
		conn.Close()
		d.ended <- struct{}{}
		return false
	}
}

func waitForParked(t *testing.T, l *Listener, n int) {
	t.Helper()
	testenv.Eventually(t, "the connections are parked", func() bool { return parkedCount(l) == n })
}

func parkedCount(l *Listener) (n int) {
	for i := range l.shards {
		n += len(parkedIn(&l.shards[i].parked))
	}
	return n
}

func parkedIn(s *parkedConns) (conns []*socket.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for fd := range len(s.byFD) * blockSize {
		if tcp := s.slot(fd).tcp; tcp != nil {
			conns = append(conns, tcp)
		}
	}
	return conns
}

func TestParkedConnectionHasNoGoroutine(t *testing.T) {
	server := newParkingServer()
	l := startTestListener(t, Options{ConnServer: server})
	c := nodetest.Dial(t, l.Address())
	for _, b := range []byte("abc") {
		waitForParked(t, l, 1)
		testenv.Eventually(t, "the worker is idle", func() bool { return countIdle(l) == 1 })
		c.Write([]byte{b})
		if got := <-server.received; got != b {
			t.Errorf("%q, want %q", got, b)
		}
	}
	waitForParked(t, l, 1)
	c.Close()
	<-server.ended
}

func TestParkWithPendingData(t *testing.T) {
	server := newParkingServer()
	l := startTestListener(t, Options{ConnServer: server})
	c := nodetest.Dial(t, l.Address())
	io.WriteString(c, "ab.")
	for range 3 {
		<-server.received
	}
	<-server.ended
}

func TestCloseReadResumesParkedConnection(t *testing.T) {
	server := newParkingServer()
	l := startTestListener(t, Options{ConnServer: server})
	nodetest.Dial(t, l.Address())
	waitForParked(t, l, 1)
	parkedIn(&l.shards[0].parked)[0].CloseRead()
	<-server.ended
}

func TestResumeManyConnections(t *testing.T) {
	server := newParkingServer()
	l := startTestListener(t, Options{ConnServer: server})
	var clients []net.Conn
	for range 3 * len(l.shards[0].parked.events) {
		clients = append(clients, nodetest.Dial(t, l.Address()))
	}
	waitForParked(t, l, len(clients))
	for _, c := range clients {
		c.Write([]byte{finalByte})
	}
	for range clients {
		<-server.received
		<-server.ended
	}
}

func TestParkedConnectionsCount(t *testing.T) {
	server := newParkingServer()
	l := startTestListener(t, Options{ConnServer: server, Limit: NewLimit(1, nil)})
	first, second := nodetest.Dial(t, l.Address()), nodetest.Dial(t, l.Address())
	waitForParked(t, l, 1)
	io.WriteString(second, "2")
	io.WriteString(first, "1")
	if got := <-server.received; got != '1' {
		t.Errorf("received %q from the second connection, beyond the limit", got)
	}
	first.Close()
	<-server.ended
	if got := <-server.received; got != '2' {
		t.Errorf("%q, want the second", got)
	}
	second.Close()
	<-server.ended
}

func TestDrainWaitsForParkedConnections(t *testing.T) {
	server := newParkingServer()
	l := newTestListener(t, Options{ConnServer: server})
	l.Start()
	c := nodetest.Dial(t, l.Address())
	waitForParked(t, l, 1)
	drainCount := drainInBackground(t, l, context.Background())
	select {
	case err := <-drainCount:
		t.Fatalf("Drain returned early: %v", err)
	default:
	}
	c.Close()
	<-server.ended
	if err := <-drainCount; err != nil {
		t.Error(err)
	}
}

func TestResumeWithoutParking(t *testing.T) {
	server := newParkingServer()
	l := newTestListener(t, Options{ConnServer: server})
	l.shards[0].parked.closed = true
	l.Start()
	defer l.Drain(context.Background())
	c := nodetest.Dial(t, l.Address())
	for range 2 {
		io.WriteString(c, "x")
		<-server.received
	}
	if n := parkedCount(l); n != 0 {
		t.Errorf("%d connections are parked", n)
	}
	c.Close()
	<-server.ended
}

// panickingServer is a ConnServer that panics when it resumes a connection.
type panickingServer struct{ idleServer }

func (*panickingServer) Serve(net.Conn, *socket.Conn, netip.Addr, func() bool) func() bool {
	return func() bool { panic("out of cheese") }
}

func TestPanicInResume(t *testing.T) {
	l := startTestListener(t, Options{ConnServer: &panickingServer{}, Limit: NewLimit(1, nil)})
	for range 2 { // the limit is 1, so the second needs the first to be released
		c := nodetest.Dial(t, l.Address())
		io.WriteString(c, "x")
		if n, err := c.Read(make([]byte, 1)); n > 0 || err == nil {
			t.Errorf("%d bytes, %v", n, err)
		}
	}
}

// BenchmarkPark echoes a byte on a connection that is parked before each byte, and on one that is not.
// cpu-ns/op is the CPU time of the process, including the client.
func BenchmarkPark(b *testing.B) {
	for name, parks := range map[string]bool{"parked": true, "running": false} {
		b.Run(name, func(b *testing.B) {
			l := startTestListener(b, Options{ConnServer: &echoServer{parks: parks}})
			c := nodetest.Dial(b, l.Address())
			c.SetDeadline(time.Time{})
			b.ReportAllocs()
			began, n := processorTime(b), 0
			for b.Loop() {
				n++
				c.Write([]byte{'x'})
				if _, err := c.Read(make([]byte, 1)); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric(float64(processorTime(b)-began)/float64(n), "cpu-ns/op")
		})
	}
}

// echoServer is a ConnServer that echoes its input.
type echoServer struct {
	idleServer
	parks bool
}

func (e *echoServer) Serve(conn net.Conn, _ *socket.Conn, _ netip.Addr, _ func() bool) func() bool {
	memoryInUse := make([]byte, 1)
	return func() bool {
		for {
			if n, err := conn.Read(memoryInUse); n == 0 || err != nil {
				conn.Close()
				return false
			}
			conn.Write(memoryInUse)
			if e.parks {
				return true
			}
		}
	}
}

func processorTime(b *testing.B) time.Duration {
	var used unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &used); err != nil {
		b.Fatal(err)
	}
	return time.Duration(used.Utime.Nano() + used.Stime.Nano())
}
