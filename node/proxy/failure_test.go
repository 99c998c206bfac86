package proxy_test

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/netip"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/telemetry/failurelog"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// counting starts a raw backend and counts its connections.
func counting(t testing.TB, serve func(net.Conn)) (*nodetest.RawBackend, *atomic.Int64) {
	t.Helper()
	n := new(atomic.Int64)
	return nodetest.NewRawBackend(t, func(c net.Conn) {
		n.Add(1)
		serve(c)
	}), n
}

func send(t testing.TB, p *Proxy, method, body string) (*http.Response, string) {
	t.Helper()
	var reader io.Reader
	if body != "" {
		reader = strings.NewReader(body)
	}
	req, err := http.NewRequestWithContext(t.Context(), method, p.URL("/"), reader)
	if err != nil {
		t.Fatal(err)
	}
	return Do(t, client(t, nil), req)
}

func TestRefusedConnectionIsRetriedForEveryMethod(t *testing.T) {
	good := Backend(t, func(w http.ResponseWriter, r *http.Request) { io.Copy(w, r.Body) })
	p := Start(t, RootSite(ClosedPort(t), PortOf(good)))
	for range 6 { // the closed port is selected until it is ejected
		for _, c := range []struct{ method, body string }{{"GET", ""}, {"POST", "once"}, {"PATCH", "only"}} {
			if res, body := send(t, p, c.method, c.body); res.StatusCode != 200 || body != c.body {
				t.Errorf("%s: %s with the body %q, want 200 with %q", c.method, res.Status, body, c.body)
			}
		}
	}
	if n := Metric(t, p, "pyserve_retries_total", "route", "/"); n < 3 {
		t.Errorf("%v retries counted, want at least 3", n)
	}
}

func TestRequestHasAtMostTwoAttempts(t *testing.T) {
	p := Start(t, RootSite(ClosedPort(t), ClosedPort(t), ClosedPort(t)))
	if res, _ := send(t, p, "GET", ""); res.StatusCode != http.StatusBadGateway {
		t.Errorf("%s, want 502", res.Status)
	}
	if n := Metric(t, p, "pyserve_retries_total", "route", "/"); n != 1 {
		t.Errorf("%v retries, want 1", n)
	}
}

func TestConnectionClosedBeforeTheResponse(t *testing.T) {
	for _, c := range []struct {
		method, body string
		status       int
	}{
		{"GET", "", 200}, {"HEAD", "", 200}, {"OPTIONS", "", 200}, {"DELETE", "", 200}, {"PUT", "", 200},
		{"POST", "", 502}, {"PATCH", "", 502}, // the backend may have processed the request
		{"PUT", "body", 200}, // the body arrived with the head and is still buffered
	} {
		t.Run(c.method+c.body, func(t *testing.T) {
			bad, conns := counting(t, func(c net.Conn) { nodetest.ReadHead(bufio.NewReader(c)) })
			good := Backend(t, func(w http.ResponseWriter, r *http.Request) {})
			p := Start(t, RootSite(bad.Port(), PortOf(good)))
			res, _ := send(t, p, c.method, c.body)
			if res.StatusCode != c.status {
				t.Errorf("%s, want %d", res.Status, c.status)
			}
			if conns.Load() != 1 {
				t.Errorf("the bad backend got %d connections, want 1", conns.Load())
			}
		})
	}
}

func TestOnlyBackendIsRetriedOnANewConnection(t *testing.T) {
	var n atomic.Int64
	b := nodetest.NewRawBackend(t, func(c net.Conn) {
		if n.Add(1) > 1 {
			Once(EmptyAnswer)(c)
			return
		}
		nodetest.ReadHead(bufio.NewReader(c))
	})
	p := Start(t, RootSite(b.Port()))
	if res, _ := send(t, p, "GET", ""); res.StatusCode != 200 {
		t.Errorf("%s, want 200", res.Status)
	}
}

func TestNoRetryAfterTheFirstResponseByte(t *testing.T) {
	for _, response := range []string{
		"H", "HTTP/1.1 2", "nonsense\r\n\r\n", "HTTP/1.1 103 Early Hints\r\n\r\n",
		"HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n",
	} {
		bad, conns := counting(t, Once(response))
		good, other := counting(t, Once(EmptyAnswer))
		p := Start(t, RootSite(bad.Port(), good.Port()))
		if res, _ := send(t, p, "GET", ""); res.StatusCode != http.StatusBadGateway {
			t.Errorf("%q: %s, want 502", response, res.Status)
		}
		if conns.Load() != 1 || other.Load() != 0 {
			t.Errorf("%q: the backends got %d and %d connections, want 1 and 0", response, conns.Load(), other.Load())
		}
	}
}

func TestStoppingABackendUnderLoadCausesNoErrors(t *testing.T) {
	good := Backend(t, func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, "ok") })
	dying := nodetest.NewRawBackendOn(t, porttest.Listen(t), func(c net.Conn) {
		in := bufio.NewReader(c)
		for {
			if _, err := nodetest.ReadHead(in); err != nil {
				return
			}
			io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
		}
	})
	p := Start(t, RootSite(dying.Port(), PortOf(good)))
	const clients, each = 8, 50
	failed := make(chan string, clients*each)
	halfway := make(chan struct{}, clients)
	done := make(chan struct{}, clients)
	for range clients {
		go func() {
			defer func() { done <- struct{}{} }()
			c := client(t, nil)
			for i := range each {
				if i == each/2 {
					halfway <- struct{}{}
				}
				res, err := c.Get(p.URL("/"))
				if err != nil {
					failed <- err.Error()
					continue
				}
				body, err := io.ReadAll(res.Body)
				res.Body.Close()
				if err != nil || res.StatusCode != 200 || string(body) != "ok" {
					failed <- res.Status
				}
			}
		}()
	}
	<-halfway
	dying.Close()
	for range clients {
		<-done
	}
	close(failed)
	for f := range failed {
		t.Error(f)
	}
}

func TestSlowBackendIs504WithoutARetry(t *testing.T) {
	release := make(chan struct{})
	slow, conns := counting(t, func(c net.Conn) {
		nodetest.ReadHead(bufio.NewReader(c))
		<-release
	})
	t.Cleanup(func() { close(release) })
	other, others := counting(t, Once(EmptyAnswer))
	p := Start(t, answersWithin(Timeout, RootSite(slow.Port(), other.Port())))
	p.Expire(t, deadline.PhaseResponse)
	if res, body := send(t, p, "GET", ""); res.StatusCode != http.StatusGatewayTimeout {
		t.Errorf("%s with the body %q, want 504", res.Status, body)
	}
	if conns.Load() != 1 || others.Load() != 0 {
		t.Errorf("the backends got %d and %d connections, want 1 and 0: a retry would add load to a slow backend",
			conns.Load(), others.Load())
	}
}

func TestRouteWithoutABackendIs503(t *testing.T) {
	p := Start(t, RootSite())
	res, body := send(t, p, "GET", "")
	if res.StatusCode != http.StatusServiceUnavailable || res.Header.Get("Retry-After") != "1" {
		t.Errorf("%s, Retry-After %q, want 503 and 1", res.Status, res.Header.Get("Retry-After"))
	}
	if !strings.HasPrefix(body, "No backend is healthy for this request. (request ") {
		t.Errorf("unexpected error message: %q", body)
	}
}

func TestInvalidRequestBodyIsAClientFailure(t *testing.T) {
	b := Backend(t, func(w http.ResponseWriter, r *http.Request) { io.Copy(io.Discard, r.Body) })
	p := Start(t, RootSite(PortOf(b)))
	c := nodetest.Dial(t, p.Address)
	io.WriteString(c, "POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nabcde\r\nzz\r\n")
	if head, err := nodetest.ReadHead(bufio.NewReader(c)); err != nil || !strings.HasPrefix(head, "HTTP/1.1 400 ") {
		t.Errorf("response %q, want 400; error %v", head, err)
	}
	testenv.Eventually(t, "the failure is counted as the client's", func() bool {
		return Metric(t, p, "pyserve_request_failures_total", "route", "/", "class", "client") == 1
	})
}

func TestErrorResponsesDoNotRevealTheBackend(t *testing.T) {
	randomID := regexp.MustCompile(`[0-9a-f]{32}`)
	ports := []uint32{
		ClosedPort(t), CannedBackend(t, "").Port(), CannedBackend(t, "junk\r\n\r\n").Port(),
		CannedBackend(t, "HTTP/1.1 999999 x\r\n\r\n").Port(),
	}
	for _, port := range ports {
		for _, accept := range []string{"*/*", "application/json", "text/html"} {
			p := Start(t, RootSite(port))
			res, body := Get(t, client(t, nil), p.URL("/"), "Accept", accept)
			if res.StatusCode != http.StatusBadGateway {
				t.Errorf("%s, want 502", res.Status)
			}
			// A random request ID may contain the digits of the port.
			text := randomID.ReplaceAllString(body+" "+strings.Join(res.Header["X-Request-Id"], " "), "ID")
			if strings.Contains(text, Itoa(port)) || strings.Contains(text, "127.0.0.1") {
				t.Errorf("the response reveals the backend's address: %q", text)
			}
		}
	}
}

func TestErrorBodies(t *testing.T) {
	p := Start(t)
	for _, c := range []struct{ accept, kind, holds string }{
		{"", "text/plain; charset=utf-8", "No route matches this request. (request ID)\n"},
		{"application/json", "application/json", `{"status":404,"error":"No route matches this request.","request_id":"ID"}` + "\n"},
		{
			"text/html,application/xhtml+xml,*/*;q=0.8", "text/html; charset=utf-8",
			"<p>No route matches this request.</p><p><small>Request ID</small></p>",
		},
	} {
		var header []string
		if c.accept != "" {
			header = []string{"Accept", c.accept}
		}
		res, body := Get(t, client(t, nil), p.URL("/"), header...)
		id := res.Header.Get("X-Request-Id")
		if want := strings.ReplaceAll(c.holds, "ID", id); res.StatusCode != 404 || id == "" ||
			res.Header.Get("Content-Type") != c.kind || !strings.Contains(body, want) {
			t.Errorf("Accept %q: %s with the header %q and the body %q, want %s", c.accept, res.Status, res.Header, body, want)
		}
		if c.kind == "application/json" && !json.Valid([]byte(body)) {
			t.Errorf("not JSON: %s", body)
		}
	}
	res, err := client(t, nil).Head(p.URL("/"))
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	if res.StatusCode != 404 || res.ContentLength <= 0 {
		t.Errorf("HEAD: %s, Content-Length %d, want 404 and the length of the body", res.Status, res.ContentLength)
	}
}

func TestPanicFailsOnlyItsRequest(t *testing.T) {
	p := Start(t)
	p.Table = &proxy.Table{} // no routes: the lookup panics
	res, _ := Get(t, client(t, nil), p.URL("/"))
	if res.StatusCode != http.StatusInternalServerError {
		t.Errorf("%s, want 500", res.Status)
	}
	testenv.Eventually(t, "the request is no longer in flight", func() bool { return Metric(t, p, "pyserve_requests_in_flight") == 0 })
}

// trapped is a connection that panics from the second Read on.
type trapped struct {
	net.Conn
	reads int
}

func (c *trapped) Read(p []byte) (int, error) {
	if c.reads++; c.reads > 1 {
		panic("out of cheese")
	}
	return c.Conn.Read(p)
}

func TestPanicAfterTheHeadFailsOnlyItsRequest(t *testing.T) {
	ended := make(chan struct{})
	b, _ := Scripted(t, Silence(ended))
	p := Start(t, RootSite(b.Port()))
	ours, theirs := net.Pipe()
	served := make(chan struct{})
	go func() {
		defer close(served)
		p.Server.Serve(&trapped{Conn: theirs}, nil, netip.Addr{}, nil)
	}()
	w := NewWire(t, ours)
	w.Send("POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 100000\r\n\r\n")
	if res, _, err := w.ReadResponse("POST"); err != nil || res.StatusCode != http.StatusInternalServerError || !res.Close {
		t.Errorf("response %v, want 500 and Connection: close; error %v", res, err)
	}
	Wait(t, "the backend's connection ends", ended)
	ours.Close()
	Wait(t, "the connection ends", served)
}

// TestFailuresAreCountedAgainstABackend checks that only failures caused by the backend are counted.
func TestFailuresAreCountedAgainstABackend(t *testing.T) {
	post := "POST / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 4\r\n\r\nbody"
	silent := func(w *Wire) { io.Copy(io.Discard, w.In) }
	says := func(response string) Step {
		return func(w *Wire) {
			if _, _, ok := w.Request(); ok {
				io.WriteString(w, response)
			}
		}
	}
	for name, c := range map[string]struct {
		backend  Step
		timeouts *resourcev1.Timeouts
		request  string
		status   string
		failures uint64
	}{
		"response":                  {says(Sized("good")), nil, post, "200", 0},
		"500 response":              {says("HTTP/1.1 500 Oh\r\nContent-Length: 0\r\n\r\n"), nil, post, "500", 0},
		"closed without a response": {says(""), nil, post, "502", 1},
		"invalid response":          {says("nonsense\r\n\r\n"), nil, post, "502", 1},
		"response header timeout":   {silent, &resourcev1.Timeouts{ResponseHeader: Seconds(Timeout)}, post, "504", 1},
		"request timeout":           {silent, &resourcev1.Timeouts{Request: Seconds(Timeout)}, post, "504", 1},
		"closed during an upload": {
			func(w *Wire) { nodetest.ReadHead(w.In) }, nil,
			"POST / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 50000000\r\n\r\n" + strings.Repeat("x", 60<<10), "502", 1,
		},
		"invalid request body": {
			silent, nil, "POST / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\nx", "400", 0,
		},
	} {
		t.Run(name, func(t *testing.T) {
			b, _ := Scripted(t, c.backend)
			p := Start(t, Within(c.timeouts, RootSite(b.Port())))
			w := Connect(t, p)
			w.Send(c.request)
			if c.timeouts != nil {
				p.Expire(t, deadline.PhaseResponse)
			}
			w.Head("HTTP/1.1 " + c.status)
			testenv.Eventually(t, "the request has ended", func() bool { return Metric(t, p, "pyserve_requests_in_flight") == 0 })
			if n := p.Backends[0].Counters(); n.Failures != c.failures || n.ConnectFailures != 0 {
				t.Errorf("%d failures and %d connect failures, want %d and 0", n.Failures, n.ConnectFailures, c.failures)
			}
		})
	}
	p := Start(t, RootSite(ClosedPort(t)))
	p.RoundTrip(t, post)
	if n := p.Backends[0].Counters(); n.Requests != 0 || n.Failures != 0 || n.ConnectFailures != 1 {
		t.Errorf("refused connection: %+v, want one connect failure and nothing else", n)
	}
}

// pinned is a source that counts the requests that hold its table.
type pinned struct {
	table *proxy.Table
	holds atomic.Int64
}

func (p *pinned) Pin() (*proxy.Table, func()) {
	p.holds.Add(1)
	return p.table, func() { p.holds.Add(-1) }
}

// A panic while the result is counted must not leak the table, the backend connection or the count of requests in flight.
func TestPanicAfterARequestReleasesItsResources(t *testing.T) {
	for name, c := range map[string]struct{ request, response string }{
		"after a response":          {RawGet("/"), Sized("good")},
		"after an invalid response": {RawGet("/"), "nonsense\r\n\r\n"},
		"in a broken response":      {RawGet("/"), "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\ngood\r\nx"},
		"during an upload": {
			"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\n\r\nabc",
			"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\ngood\r\nx",
		},
	} {
		t.Run(name, func(t *testing.T) {
			b, _ := Scripted(t, func(w *Wire) {
				nodetest.ReadHead(w.In)
				io.WriteString(w, c.response)
				io.Copy(io.Discard, w.In)
			})
			p := Start(t, RootSite(b.Port()))
			source := &pinned{table: p.Table}
			p.Source = source
			route, ok, _ := p.Table.Routes.Lookup([]byte("x"), []byte("/"), nil)
			if !ok {
				t.Fatal("no route")
			}
			route.LoseCounters()
			ours, theirs := net.Pipe()
			panicked := make(chan any)
			go func() {
				defer func() { panicked <- recover() }()
				p.Server.Serve(theirs, nil, netip.Addr{}, nil)
			}()
			go io.Copy(io.Discard, ours)
			io.WriteString(ours, c.request)
			if <-panicked == nil {
				t.Fatal("Serve did not panic")
			}
			if n := source.holds.Load(); n != 0 {
				t.Errorf("the table is still pinned %d times", n)
			}
			if n := Metric(t, p, "pyserve_requests_in_flight"); n != 0 {
				t.Errorf("%v requests are still in flight", n)
			}
			if n := p.Backends[0].Counters(); n.Open != n.Idle {
				t.Errorf("%d connections are open, but %d are idle", n.Open, n.Idle)
			}
		})
	}
}

func TestConnectTimeoutIs504(t *testing.T) {
	p := StartWith(t, Settings{Dial: func(context.Context, string, string) (net.Conn, error) {
		return nil, &net.OpError{Op: "dial", Err: context.DeadlineExceeded}
	}}, RootSite(1))
	if res, _ := send(t, p, "GET", ""); res.StatusCode != http.StatusGatewayTimeout {
		t.Errorf("%s, want 504", res.Status)
	}
}

func TestRequestsAreCounted(t *testing.T) {
	b := Backend(t, func(w http.ResponseWriter, r *http.Request) { w.WriteHeader(http.StatusTeapot) })
	p := Start(t, To("/tea", PortOf(b)))
	Get(t, client(t, nil), p.URL("/tea"))
	Get(t, client(t, nil), p.URL("/none"))
	// Requests are counted after the last byte of the response.
	testenv.Eventually(t, "both requests are counted", func() bool {
		return Metric(t, p, "pyserve_requests_total", "route", "/tea", "code_class", "4xx") == 1 &&
			Metric(t, p, "pyserve_requests_total", "route", proxy.NoRoute, "code_class", "4xx") == 1 &&
			Metric(t, p, "pyserve_request_seconds", "route", "/tea") == 1 && Metric(t, p, "pyserve_requests_in_flight") == 0
	})
	p.Proxy.Meter.Forget("/tea")
	if n := Metric(t, p, "pyserve_request_seconds", "route", "/tea"); n != 0 {
		t.Error("the series of a forgotten route still exists")
	}
}

func TestManyFailuresAreLoggedInFewLines(t *testing.T) {
	for name, c := range map[string]struct {
		site Site
		want []string
	}{
		"no backend":    {RootSite(), []string{"status=503", `sentence="No backend is healthy`}},
		"refused":       {RootSite(ClosedPort(t)), []string{"status=502", "backend=127.0.0.1:", "error=", "refused"}},
		"no such route": {To("/other", 1), nil}, // client failures are not logged at Info or above
	} {
		t.Run(name, func(t *testing.T) {
			var log nodetest.Journal
			p := StartWith(t, Settings{Options: proxy.Options{Logger: log.Logger()}}, c.site)
			var all sync.WaitGroup
			for range 10 {
				all.Go(func() {
					w := Connect(t, p)
					defer w.Close()
					for range 10 {
						w.Send(RawGet("/"))
						if _, _, err := w.ReadResponse("GET"); err != nil {
							t.Error(err)
						}
					}
				})
			}
			all.Wait()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			if err := p.Server.Drain(ctx); err != nil {
				t.Error(err)
			}
			if c.want == nil {
				if lines := log.Lines(""); len(lines) != 0 {
					t.Errorf("unexpected log lines: %q", lines)
				}
				return
			}
			first := log.Lines(`"request failed"`)
			if len(log.Lines("<nil>")) > 0 || len(first) == 0 || len(log.Lines("")) >= 100 || len(first)+log.Withheld(t) != 100 {
				t.Fatalf("the log lines do not account for 100 failures, or are too many: %q", log.Lines(""))
			}
			for _, words := range append(c.want, "level=WARN", "route=/", "class=upstream_before_bytes") {
				if !strings.Contains(first[0], words) {
					t.Errorf("%q is missing in %q", words, first[0])
				}
			}
		})
	}
}

// TestFailedRequestsAreExplained checks what operators learn from the ID in an error response.
func TestFailedRequestsAreExplained(t *testing.T) {
	slow := PortOf(Backend(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }))
	broken := PortOf(Backend(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Request-ID", r.Header.Get("X-Request-ID"))
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	late := To("/slow", slow)
	late.Route.Timeouts = &resourcev1.Timeouts{ResponseHeader: durationpb.New(50 * time.Millisecond)}
	retried := To("/retried", ClosedPort(t), broken)
	retried.Route.Retries = &resourcev1.Retries{Attempts: 1, ConnectFailure: true, Statuses: []uint32{503}, BudgetPercent: 100}
	p := Start(t, late, retried, To("/dead", ClosedPort(t)), To("/broken", broken))
	for _, c := range []struct {
		path, sentence, setting string
		status, attempts        int
	}{
		{"/slow/x?key=secret", "did not respond in time", "timeouts.response_header", http.StatusGatewayTimeout, 1},
		{"/dead", "could not be reached", "", http.StatusBadGateway, 1},
		{"/retried", "responded with status 503", "", http.StatusServiceUnavailable, 1},
		{"/broken", "responded with status 503", "", http.StatusServiceUnavailable, 0},
		{"/missing", "No route", "server.reverse_proxy", http.StatusNotFound, 0},
	} {
		response, _ := Get(t, http.DefaultClient, p.URL(c.path))
		id := response.Header.Get("X-Request-ID")
		var f *failurelog.Request
		testenv.Eventually(t, c.path+" is known", func() bool { // a backend's response is recorded after it completes
			f = p.Proxy.Failed(id)
			return f != nil
		})
		path, _, _ := strings.Cut(c.path, "?")
		if f.Path != path || f.Status != c.status || len(f.Attempts) != c.attempts || !strings.Contains(f.Message, c.sentence) ||
			!strings.HasPrefix(f.Setting, c.setting) || (c.setting == "") != (f.Setting == "") {
			t.Errorf("%s: %+v", c.path, *f)
		}
	}
	if ofClients, others := p.Proxy.LatestFailures(2); len(ofClients) != 1 ||
		ofClients[0].Path != "/missing" || len(others) != 2 || others[0].Path != "/broken" {
		t.Errorf("the latest failures are %v and %v", ofClients, others)
	}
	if f := p.Proxy.Failed("another"); f != nil {
		t.Errorf("another ID gives %+v", *f)
	}
}
