package proxytest

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/downstream/connserver"
	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/tunnel"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// CannedBackend starts a backend that sends answer unchanged on each connection, then closes the connection.
func CannedBackend(t testing.TB, answer string) *nodetest.RawBackend {
	t.Helper()
	return nodetest.NewRawBackend(t, Once(answer))
}

// Zeros is a streaming body of Left bytes.
type Zeros struct{ Left int64 }

func (z *Zeros) Read(p []byte) (int, error) {
	if z.Left == 0 {
		return 0, io.EOF
	}
	n := int(min(int64(len(p)), z.Left))
	z.Left -= int64(n)
	return n, nil
}

const EmptyAnswer = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"

// Witness is a backend that records the complete requests it receives. It parses them with net/http,
// independently of the proxy.
type Witness struct {
	port     uint32
	http2    resourcev1.Http2
	Complete chan *http.Request
}

func (w *Witness) Port() uint32 { return w.port }

// Site returns a site for "/" that forwards to w using w's HTTP version.
func (w *Witness) Site() Site {
	s := RootSite(w.port)
	s.Backends[0].HTTP2 = w.http2
	return s
}

// Witnesses returns a Witness backend for each HTTP version, keyed by version name.
func Witnesses(t testing.TB) map[string]*Witness {
	return map[string]*Witness{"HTTP/1.1": NewWitness(t), "HTTP/2": newHTTP2Witness(t)}
}

func newHTTP2Witness(t testing.TB) *Witness {
	t.Helper()
	w := &Witness{http2: resourcev1.Http2_HTTP2_TRUE, Complete: make(chan *http.Request, 1000)}
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if _, err := io.ReadAll(r.Body); err == nil {
			w.Complete <- r
		}
	}))
	s.Config.Protocols = new(http.Protocols)
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	s.Start()
	t.Cleanup(s.Close)
	w.port = uint32(s.Listener.Addr().(*net.TCPAddr).Port)
	return w
}

func NewWitness(t testing.TB) *Witness {
	t.Helper()
	whole := make(chan *http.Request, 1000)
	b := nodetest.NewRawBackend(t, func(c net.Conn) {
		in := bufio.NewReader(c)
		for {
			r, err := http.ReadRequest(in)
			if err != nil {
				return
			}
			if _, err := io.ReadAll(r.Body); err != nil {
				return
			}
			whole <- r
			if _, err := io.WriteString(c, EmptyAnswer); err != nil {
				return
			}
		}
	})
	return &Witness{port: b.Port(), Complete: whole}
}

// Reached sends a sentinel request through p and returns the complete requests that the backend received before
// the sentinel.
func (w *Witness) Reached(t testing.TB, p *Proxy) (requests []*http.Request) {
	t.Helper()
	Served(t, p)
	for r := range w.Complete {
		if r.URL.Path == "/served" {
			break
		}
		requests = append(requests, r)
	}
	return requests
}

// Silence returns a step that never responds. The step closes ended when the connection closes.
func Silence(ended chan<- struct{}) Step {
	return func(w *Wire) {
		io.Copy(io.Discard, w.In)
		close(ended)
	}
}

// Wait fails the test if happened is not closed within 20 seconds.
func Wait(t testing.TB, what string, happened <-chan struct{}) {
	t.Helper()
	timer := time.NewTimer(20 * time.Second)
	defer timer.Stop()
	select {
	case <-happened:
	case <-timer.C:
		t.Fatalf("timed out waiting until %s", what)
	}
}

// NewPipedFront returns a Server that uses pipes instead of sockets, as synctest requires. backend serves
// each backend connection, and limits sets the only route's timeouts.
func NewPipedFront(t *testing.T, backend Step, limits *resourcev1.Timeouts) *connserver.Server {
	return NewDialingFront(t, func() net.Conn {
		ours, theirs := net.Pipe()
		go backend(NewWire(t, theirs))
		return ours
	}, Within(limits, RootSite(1)))
}

// NewDialingFront returns a Server with one route. dial opens the connections to its backends.
func NewDialingFront(t *testing.T, dial func() net.Conn, site Site) *connserver.Server {
	return NewBudgetedFront(t, nil, dial, site)
}

// NewBudgetedFront is like NewDialingFront with a memory budget.
func NewBudgetedFront(t *testing.T, memory *budget.Budget, dial func() net.Conn, site Site) *connserver.Server {
	return newFront(t, Settings{}, memory, dial, site)
}

// NewTrustingFront is like NewDialingFront, but trusts the forwarding headers of clients in network.
func NewTrustingFront(t *testing.T, network string, dial func() net.Conn, site Site) *connserver.Server {
	return newFront(t, Settings{Trusted: []string{network}}, nil, dial, site)
}

func newFront(t *testing.T, s Settings, memory *budget.Budget, dial func() net.Conn, site Site) *connserver.Server {
	s.Dial = func(context.Context, string, string) (net.Conn, error) { return dial(), nil }
	table, _ := newTable(t, s, []Site{site})
	metrics, err := meter.NewSet(meter.Options{Classes: proxy.Classes(), RejectReasons: proxy.RejectReasons()})
	if err != nil {
		t.Fatal(err)
	}
	p, err := proxy.New(proxy.Options{Tunnels: tunnel.NewSet(tunnel.Options{}), Meter: metrics, Memory: memory})
	if err != nil {
		t.Fatal(err)
	}
	f := connserver.New(p, &Proxy{Table: table})
	t.Cleanup(func() { f.Drain(t.Context()) })
	return f
}
