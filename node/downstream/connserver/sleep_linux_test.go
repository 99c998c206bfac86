package connserver_test

import (
	"context"
	"io"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/downstream/connserver"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// untilReadable blocks until tcp is readable. Outside tests, the listener waits for sleeping connections.
func untilReadable(tcp *socket.Conn) {
	raw, err := tcp.SyscallConn()
	if err != nil {
		return
	}
	raw.Read(func(fd uintptr) bool {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN | unix.POLLRDHUP}}, 0)
		return n > 0 || err != nil
	})
}

var sleepy = Settings{Asleep: untilReadable}

// inPhase returns the number of p's connections in a phase.
func inPhase(p *Proxy, want deadline.Phase) (n int) {
	p.Server.Each(func(w *deadline.Watch) {
		if got, _ := w.Timer.State(); got == want {
			n++
		}
	})
	return n
}

// used returns a client connection that has received two responses, and therefore keeps its goroutine for a while.
func used(t *testing.T, p *Proxy) *Wire {
	t.Helper()
	w := Connect(t, p)
	for range 2 {
		w.Send(RawGet("/"))
		w.Want("GET", 200, "GET /")
	}
	return w
}

func TestConnectionSleepsAfterFirstResponse(t *testing.T) {
	slept := make(chan bool, 1)
	p := StartWith(t, Settings{Asleep: func(tcp *socket.Conn) {
		select {
		case slept <- true:
		default:
		}
		untilReadable(tcp)
	}}, RootSite(Mirror(t).Port()))
	testenv.Eventually(t, "a connection sleeps sooner than the sweeper would make it", func() bool {
		w, began := Connect(t, p), time.Now()
		w.Send(RawGet("/"))
		w.Want("GET", 200, "GET /")
		<-slept
		early := time.Since(began) < 10*deadline.Interval // the sweeper waits at least 20 intervals
		testenv.Eventually(t, "it can be closed to make room", func() bool { return p.Server.CloseIdle(1) == 1 })
		w.Ended()
		return early
	})
}

// asleep returns the number of sleeping connections, or 0 while the sweeper still checks an idle one.
func asleep(p *Proxy) int {
	if inPhase(p, deadline.PhaseIdle) > 0 {
		return 0
	}
	return p.Server.IdleHTTP1Connections()
}

// putToSleep puts idle connections to sleep until n connections are asleep.
func putToSleep(t *testing.T, p *Proxy, n int) {
	t.Helper()
	testenv.Eventually(t, "the connections are asleep", func() bool {
		p.Server.SleepAll()
		return asleep(p) == n
	})
}

func TestSleepingConnectionIsServedAgain(t *testing.T) {
	t.Parallel()
	p := StartWith(t, sleepy, RootSite(Mirror(t).Port()))
	w := used(t, p)
	for range 2 {
		testenv.Eventually(t, "the connection is asleep", func() bool { return asleep(p) == 1 })
		w.Send(RawGet("/"))
		w.Want("GET", 200, "GET /")
	}
	if n := Metric(t, p, "pyserve_client_connections"); n != 1 {
		t.Errorf("%v open connections counted, want 1", n)
	}
	if n := Metric(t, p, "pyserve_client_connections_total"); n != 1 {
		t.Errorf("%v connections counted in total, want 1", n)
	}
}

func TestSleepDoesNotExtendIdleTimeout(t *testing.T) {
	var sleeps atomic.Int32
	wakeAtOnce := Settings{Asleep: func(*socket.Conn) { sleeps.Add(1) }}
	p := StartWith(t, wakeAtOnce, RootSite(Mirror(t).Port()))
	used(t, p)
	idleDeadline := func() (due int64) {
		testenv.Eventually(t, "the connection is idle after its second request", func() bool {
			phase, requests := deadline.PhaseNone, uint32(0)
			p.Server.Each(func(w *deadline.Watch) { phase, due = w.Timer.State(); requests = w.Requests() })
			return phase == deadline.PhaseIdle && requests > 0
		})
		return due
	}
	before, slept := idleDeadline(), sleeps.Load()
	p.Advance(deadline.Interval)
	testenv.Eventually(t, "the connection has slept", func() bool {
		p.Server.SleepAll()
		return sleeps.Load() > slept
	})
	var after int64
	testenv.Eventually(t, "the connection is awake", func() bool {
		phase := deadline.PhaseNone
		p.Server.Each(func(w *deadline.Watch) { phase, after = w.Timer.State() })
		return phase == deadline.PhaseIdle
	})
	if before != after {
		t.Errorf("deadline %v before sleep, %v after", before, after)
	}
}

func TestSleepingConnectionIsClosedAfterIdleTimeout(t *testing.T) {
	t.Parallel()
	p := StartWith(t, sleepy, RootSite(Mirror(t).Port()))
	p.Proxy.SetClientTimeouts(time.Hour, time.Hour)
	once, twice := Connect(t, p), used(t, p)
	once.Send(RawGet("/"))
	once.Want("GET", 200, "GET /")
	putToSleep(t, p, 2)
	p.Advance(time.Hour / 2)
	testenv.Eventually(t, "both connections have released their state", func() bool {
		return p.Server.WatchedConnections() == 0
	})
	if n := asleep(p); n != 2 {
		t.Fatalf("%d connections asleep after half the idle timeout, want 2", n)
	}
	p.Advance(time.Hour / 2)
	once.Ended()
	twice.Ended()
	testenv.Eventually(t, "the connections are no longer counted", func() bool {
		return Metric(t, p, "pyserve_client_connections") == 0
	})
}

func TestCutRequestsClosesSleepingConnections(t *testing.T) {
	p := StartWith(t, sleepy, RootSite(Mirror(t).Port()))
	w := used(t, p)
	putToSleep(t, p, 1)
	p.Server.CutRequests()
	w.Ended()
}

// Sleeping connections take turns with pooled state, but each must keep its own address and history.
func TestSleepingConnectionsKeepTheirIdentity(t *testing.T) {
	backend, _ := Scripted(t, func(w *Wire) {
		for r, _, ok := w.Request(); ok; r, _, ok = w.Request() {
			io.WriteString(w, Sized(r.Header.Get("X-Real-IP")))
		}
	})
	p := StartWith(t, sleepy, RootSite(backend.Port()))
	request := func(w *Wire) {
		t.Helper()
		w.Send(RawGet("/"))
		w.Want("GET", 200, w.LocalAddr().(*net.TCPAddr).IP.String())
	}
	var clients []*Wire
	for i := range byte(8) {
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1+i)}}
		c, err := dialer.Dial("tcp", p.Address)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		clients = append(clients, NewWire(t, c))
		request(clients[i])
		putToSleep(t, p, len(clients))
	}
	for _, w := range clients[1:] {
		request(w)
	}
	clients[0].Send(http2.ClientPreface) // valid only before the first request
	clients[0].Head("HTTP/1.1 ")
}

func TestClientCloseIsDetectedDuringSleep(t *testing.T) {
	for name, end := range map[string]func(*net.TCPConn){
		"closed": func(c *net.TCPConn) { c.Close() },
		"reset":  func(c *net.TCPConn) { c.SetLinger(0); c.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			p := StartWith(t, sleepy, RootSite(Mirror(t).Port()))
			w := used(t, p)
			putToSleep(t, p, 1)
			end(w.Conn.(*net.TCPConn))
			testenv.Eventually(t, "the connection is no longer counted", func() bool { return p.Server.OpenConnections() == 0 })
		})
	}
}

func TestDrainServesLastRequestOfSleepingConnection(t *testing.T) {
	t.Parallel()
	p := StartWith(t, sleepy, RootSite(Mirror(t).Port()))
	comes, sleeps := used(t, p), used(t, p)
	putToSleep(t, p, 2)
	end := drained(p, time.Minute)
	testenv.Eventually(t, "the drain begins", p.Server.IsLeaving)
	comes.Send(RawGet("/"))
	if res := comes.Want("GET", 200, "GET /"); !res.Close {
		t.Error("the response does not contain Connection: close")
	}
	comes.Ended()
	sleeps.Ended()
	if got := <-end; got.err != nil || got.took < connserver.LastRequests {
		t.Errorf("Drain returned %v after %v, want nil after at least %v", got.err, got.took, connserver.LastRequests)
	}
}

func TestEndOfDrainClosesSleepingConnections(t *testing.T) {
	p := StartWith(t, sleepy, RootSite(Mirror(t).Port()))
	w := used(t, p)
	putToSleep(t, p, 1)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := p.Server.Drain(ctx); err == nil {
		t.Error("Drain returned no error")
	}
	w.Ended()
}

func TestTLSConnectionsDoNotSleep(t *testing.T) {
	front, client := Secure(t)
	s := sleepy
	s.TLS = front
	p := StartWith(t, s, RootSite(Mirror(t).Port()))
	w := ConnectTLS(t, p, client)
	w.Send(RawGet("/"))
	w.Want("GET", 200, "GET /")
	testenv.Eventually(t, "the connection is idle", func() bool {
		p.Server.SleepAll()
		return inPhase(p, deadline.PhaseIdle) == 1
	})
	w.Send(RawGet("/"))
	w.Want("GET", 200, "GET /")
}

// A request that arrives while its connection is put to sleep must not be lost.
func TestRequestDuringTransitionToSleep(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(32)) // exercises the shards of the sleeping connections
	p := StartWith(t, sleepy, RootSite(Mirror(t).Port()))
	over := make(chan struct{})
	var lulling, clients sync.WaitGroup
	lulling.Go(func() {
		tick := time.NewTicker(20 * time.Microsecond) // a busy loop would starve the server on a single processor
		defer tick.Stop()
		for {
			select {
			case <-over:
				return
			case <-tick.C:
				p.Server.SleepAll()
			}
		}
	})
	for range 4 {
		w := Connect(t, p)
		clients.Go(func() {
			for i := range 300 {
				two := RawGet("/") + RawGet("/")
				if cut := i % len(two); i%2 == 0 { // in two writes, or in one
					io.WriteString(w, two[:cut])
					two = two[cut:]
				}
				io.WriteString(w, two)
				for range 2 {
					if res, body, err := w.ReadResponse("GET"); err != nil || res.StatusCode != 200 || body != "GET /" {
						t.Errorf("round %d: %v %q %v", i, res, body, err)
						return
					}
				}
			}
		})
	}
	clients.Wait()
	close(over)
	lulling.Wait()
}
