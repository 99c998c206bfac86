package connserver_test

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/downstream/connserver"
	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/deadline"
)

// drained runs Drain in the background. The channel delivers its error and its duration.
func drained(p *Proxy, timeout time.Duration) <-chan drainEnd {
	end := make(chan drainEnd, 1)
	begun := time.Now()
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		end <- drainEnd{p.Server.Drain(ctx), time.Since(begun)}
	}()
	return end
}

type drainEnd struct {
	err  error
	took time.Duration
}

func TestDisableKeepAlivesClosesConnectionsAfterAResponse(t *testing.T) {
	front, config := Secure(t)
	for name, s := range map[string]Settings{"plain": {}, "TLS": {TLS: front}} {
		t.Run(name, func(t *testing.T) {
			p := StartWith(t, s, To("/x", Mirror(t).Port()))
			open := func() *Wire {
				if s.TLS != nil {
					return ConnectTLS(t, p, config)
				}
				return Connect(t, p)
			}
			kept := open()
			kept.Send(RawGet("/x"))
			if res := kept.Want("GET", 200, "GET /"); res.Close {
				t.Error("the first response has Connection: close")
			}
			p.Server.DisableKeepAlives()
			kept.Send(RawGet("/x/1") + RawGet("/x/never"))
			if res := kept.Want("GET", 200, "GET /1"); !res.Close {
				t.Error("the response has no Connection: close")
			}
			kept.Ended()
			fresh := open() // the listener may still accept
			fresh.Send(RawGet("/none"))
			if res, _, err := fresh.ReadResponse("GET"); err != nil || !res.Close {
				t.Errorf("new connection: response %v, want Connection: close; error %v", res, err)
			}
			fresh.Ended()
		})
	}
}

func TestStaleConnectionIsClosedAfterAResponse(t *testing.T) {
	var stale atomic.Bool
	p := StartWith(t, Settings{Stale: stale.Load}, RootSite(Mirror(t).Port()))
	w := Connect(t, p)
	w.Send(RawGet("/"))
	if res := w.Want("GET", 200, "GET /"); res.Close {
		t.Error("the first response has Connection: close")
	}
	stale.Store(true)
	w.Send(RawGet("/"))
	if res := w.Want("GET", 200, "GET /"); !res.Close {
		t.Error("the response has no Connection: close")
	}
	w.Ended()
}

func TestHTTP2ConnectionOpenedDuringDrainIsKept(t *testing.T) {
	c := ConnectFrames(t, StartWith(t, Settings{Stale: func() bool { return true }}, RootSite(Mirror(t).Port())))
	for _, stream := range []uint32{1, 3} {
		c.Open(stream, true, Ordinary("GET", "/")...)
		if o := c.Await(stream); o.Status != "200" || o.Leaving {
			t.Errorf("%v, asked to leave: %t", o, o.Leaving)
		}
	}
}

func TestDrainServesLastRequestsOnIdleConnections(t *testing.T) {
	t.Parallel()
	p := Start(t, RootSite(Mirror(t).Port()))
	var idle []*Wire
	for range 3 {
		w := Connect(t, p)
		w.Send(RawGet("/"))
		w.Want("GET", 200, "GET /")
		idle = append(idle, w)
	}
	end := drained(p, time.Minute)
	testenv.Eventually(t, "the drain begins", p.Server.IsLeaving)
	idle[0].Send(RawGet("/again"))
	if res := idle[0].Want("GET", 200, "GET /again"); !res.Close {
		t.Error("the response has no Connection: close")
	}
	for _, w := range idle {
		w.Ended()
	}
	if got := <-end; got.err != nil || got.took < connserver.LastRequests {
		t.Errorf("Drain returned %v after %v, want nil after at least %v", got.err, got.took, connserver.LastRequests)
	}
}

func TestDrainWaitsForRequests(t *testing.T) {
	t.Parallel()
	arrived, release := make(chan struct{}, 3), make(chan struct{})
	b, _ := Scripted(t, func(w *Wire) {
		for {
			if _, body, ok := w.Request(); ok {
				arrived <- struct{}{}
				<-release
				io.WriteString(w, Sized("late"+body))
				continue
			}
			return
		}
	})
	p := Start(t, RootSite(b.Port()))
	waiting, sending := Connect(t, p), Connect(t, p)
	waiting.Send(RawGet("/"))
	sending.Send("POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\na")
	<-arrived
	end := drained(p, time.Minute)
	begun := time.Now()
	testenv.Eventually(t, "the time for last requests is over", func() bool {
		return time.Since(begun) > connserver.LastRequests+2*deadline.Interval
	})
	sending.Send("bc")
	<-arrived
	select {
	case got := <-end:
		t.Fatalf("Drain returned before the requests had ended: %v", got)
	default:
	}
	close(release)
	if res := waiting.Want("GET", 200, "late"); !res.Close {
		t.Error("the response has no Connection: close")
	}
	if res := sending.Want("POST", 200, "lateabc"); !res.Close {
		t.Error("the response has no Connection: close")
	}
	waiting.Ended()
	sending.Ended()
	if got := <-end; got.err != nil {
		t.Errorf("Drain returned %v, want nil", got.err)
	}
}

func TestDrainClosesAllConnectionsAtItsDeadline(t *testing.T) {
	t.Parallel()
	front, config := Secure(t)
	const upload = "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\n\r\nabc"
	for _, c := range []struct {
		name, sent, response string
		head                 string // start of the response that the client receives before the drain
	}{
		{"idle", "", "", ""},
		{"incomplete head", "GET / HT", "", ""},
		{"waiting for a response", RawGet("/"), "", ""},
		{"in a response", RawGet("/"), "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc", "HTTP/1.1 200 "},
		{"in a response without a length", RawGet("/"), "HTTP/1.1 200 OK\r\n\r\nabc", "HTTP/1.1 200 "},
		{"in an upload", upload, "", ""},
		{"in an upload with an early response", upload, "HTTP/1.1 200 OK\r\n\r\nabc", "HTTP/1.1 200 "},
		{"after a 400", "nonsense\r\n\r\n", "", "HTTP/1.1 400 "},
		{"pipelined requests", RawGet("/") + RawGet("/"), "", ""},
	} {
		for _, overTLS := range []bool{false, true} {
			name := c.name
			if overTLS {
				name += ", over TLS"
			}
			t.Run(name, func(t *testing.T) {
				arrived, ended := make(chan struct{}), make(chan struct{})
				b, conns := Scripted(t, func(w *Wire) {
					nodetest.ReadHead(w.In)
					io.WriteString(w, c.response)
					close(arrived)
					Silence(ended)(w)
				})
				s := Settings{}
				if overTLS {
					s.TLS = front
				}
				p := StartWith(t, s, RootSite(b.Port()))
				w := Connect(t, p)
				if overTLS {
					w = ConnectTLS(t, p, config)
				}
				w.Send(c.sent)
				if c.head != "" {
					w.Head(c.head)
				} else if c.sent == RawGet("/") || c.sent == upload {
					Wait(t, "the backend receives the request", arrived)
				}
				testenv.Eventually(t, "the connection is counted", func() bool { return p.Server.OpenConnections() == 1 })
				got := <-drained(p, 20*time.Millisecond)
				if !errors.Is(got.err, context.DeadlineExceeded) || got.took > 10*time.Second {
					t.Errorf("Drain returned %v after %v, want a timeout", got.err, got.took)
				}
				if _, err := io.ReadAll(w.In); errors.Is(err, context.DeadlineExceeded) {
					t.Error("the client's connection is still open")
				}
				if conns() > 0 {
					Wait(t, "the backend's connection ends", ended)
				}
			})
		}
	}
}

func TestDrainWithoutConnectionsReturnsAtOnce(t *testing.T) {
	testenv.Long(t, "has a real time limit")
	p := Start(t, RootSite())
	if got := <-drained(p, time.Minute); got.err != nil || got.took > connserver.LastRequests/2 {
		t.Errorf("Drain returned %v after %v, want nil at once", got.err, got.took)
	}
	w := Connect(t, p) // the listener still accepts connections
	w.Send(RawGet("/"))
	if res, _, err := w.ReadResponse("GET"); err != nil || !res.Close {
		t.Errorf("response %v, want Connection: close; error %v", res, err)
	}
	w.Ended()
	if got := <-drained(p, time.Minute); got.err != nil {
		t.Error("a second drain:", got.err)
	}
}

func TestConnectionsAreCounted(t *testing.T) {
	p := Start(t, RootSite(Mirror(t).Port()))
	var open sync.WaitGroup
	for range 5 {
		open.Go(func() {
			w := Connect(t, p)
			defer w.Close()
			w.Send(RawGet("/"))
			if _, body, err := w.ReadResponse("GET"); err != nil || body != "GET /" {
				t.Errorf("response body %q, error %v", body, err)
			}
		})
	}
	open.Wait()
	testenv.Eventually(t, "all connections have ended", func() bool {
		return p.Server.OpenConnections() == 0 && Metric(t, p, "pyserve_client_connections") == 0
	})
	if n := p.Server.WatchedConnections(); n != 0 {
		t.Errorf("the sweeper still checks %d connections", n)
	}
}

func TestRejectReasonsHaveSeparateSeries(t *testing.T) {
	p := Start(t, RootSite(CannedBackend(t, "HTTP/1.1 200 OK\r\nContent-Length : 0\r\n\r\n").Port()))
	p.RoundTrip(t, "GET / HTTP/1.1\r\nHost: x\r\n folded\r\n\r\n")
	p.RoundTrip(t, "GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
	for _, labels := range [][]string{{"side", "client", "reason", "obs-fold"}, {"side", "backend", "reason", "space before colon"}} {
		if n := Metric(t, p, "pyserve_rejected_messages_total", labels...); n != 1 {
			t.Errorf("%q: counted %v, want 1", labels, n)
		}
	}
	if !slices.Contains(proxy.RejectReasons(), "obs-fold") {
		t.Errorf("obs-fold is missing in %q", proxy.RejectReasons())
	}
}

// panickingSource panics outside the code that turns a panic into an error response.
type panickingSource struct{}

func (panickingSource) Pin() (*proxy.Table, func()) { panic("out of cheese") }

func TestDrainDoesNotWaitForAConnectionThatPanicked(t *testing.T) {
	ours, theirs := net.Pipe()
	for name, serve := range map[string]func(*connserver.Server){
		"HTTP/1": func(f *connserver.Server) { f.Serve(theirs, nil, netip.Addr{}, nil) },
		"HTTP/2": func(f *connserver.Server) { f.ServeHTTP2(nil, netip.Addr{}, nil) },
	} {
		t.Run(name, func(t *testing.T) {
			p := Start(t)
			p.Source = panickingSource{}
			panicked := make(chan any)
			go func() {
				defer func() { panicked <- recover() }()
				serve(p.Server)
			}()
			if name == "HTTP/1" {
				io.WriteString(ours, RawGet("/"))
			}
			if <-panicked == nil {
				t.Fatal("serving the connection did not panic")
			}
			select {
			case end := <-drained(p, time.Minute):
				if end.err != nil {
					t.Errorf("Drain returned %v, want nil", end.err)
				}
			case <-time.After(10 * time.Second):
				t.Error("Drain still waits")
			}
			if n := Metric(t, p, "pyserve_client_connections"); n != 0 {
				t.Errorf("pyserve_client_connections is %v, want 0", n)
			}
		})
	}
	if _, err := ours.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("read: %v, want EOF from a closed connection", err)
	}
}
