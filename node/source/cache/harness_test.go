package cache_test

import (
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const fresh = "Cache-Control: max-age=600"

// fixture is a cached route in front of a backend. Tests expire responses with Age instead of waiting.
type fixture struct {
	*Proxy
	t        *testing.T
	client   *http.Client
	requests atomic.Int32 // received by the backend
}

// handler is a backend's handler. n numbers the requests, starting at 1.
type handler func(w http.ResponseWriter, r *http.Request, n int32)

// numbered responds with the given header lines, and the request's number as the body.
func numbered(lines ...string) handler {
	return func(w http.ResponseWriter, _ *http.Request, n int32) {
		addLines(w.Header(), lines)
		fmt.Fprint(w, n)
	}
}

func addLines(h http.Header, lines []string) {
	for _, line := range lines {
		if name, value, ok := strings.Cut(line, ": "); ok {
			h.Add(name, value)
		}
	}
}

// start returns a fixture. edit may be nil.
func start(t *testing.T, serve handler, edit func(*Site, *Settings)) *fixture {
	t.Helper()
	f := &fixture{t: t}
	backend := Backend(t, func(w http.ResponseWriter, r *http.Request) { serve(w, r, f.requests.Add(1)) })
	site, settings := RootSite(PortOf(backend)), Settings{}
	site.Route.Cache = &resourcev1.Cache{MaxObjectBytes: 8 << 20}
	if edit != nil {
		edit(&site, &settings)
	}
	f.Proxy = StartWith(t, settings, site)
	transport := &http.Transport{DisableCompression: true}
	t.Cleanup(transport.CloseIdleConnections)
	f.client = &http.Client{Transport: transport, Timeout: time.Minute}
	return f
}

func (f *fixture) request(method, path string, lines ...string) *http.Request {
	r, err := http.NewRequestWithContext(f.t.Context(), method, f.URL(path), nil)
	if err != nil {
		f.t.Fatal(err)
	}
	addLines(r.Header, lines)
	r.Host = r.Header.Get("Host")
	return r
}

func (f *fixture) get(path string, lines ...string) (*http.Response, string) {
	f.t.Helper()
	return Do(f.t, f.client, f.request(http.MethodGet, path, lines...))
}

// want checks the body of a GET response.
func (f *fixture) want(body, path string, lines ...string) *http.Response {
	f.t.Helper()
	response, got := f.get(path, lines...)
	if got != body {
		f.t.Errorf("GET %s %q: got %.40q (%d, %s), want %.40q", path, lines, got, response.StatusCode,
			response.Header.Get("Cache-Status"), body)
	}
	return response
}

func wantHeader(t *testing.T, r *http.Response, name, prefix string) {
	t.Helper()
	if got := r.Header.Get(name); !strings.HasPrefix(got, prefix) || prefix == "" && got != "" {
		t.Errorf("%s: got %q, want %q", name, got, prefix)
	}
}

func dial(t *testing.T, address string) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}
