package proxy_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/proxy/retry"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/upstream"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// again returns s with retries. If r lists no statuses, it uses the defaults: 502, 503, 504 and connection failures.
func again(r *resourcev1.Retries, s Site) Site {
	if r.Statuses == nil {
		r.Statuses, r.ConnectFailure = []uint32{502, 503, 504}, true
	}
	s.Route.Retries = r
	return s
}

func upTo(attempts uint32) *resourcev1.Retries {
	return &resourcev1.Retries{Attempts: attempts, BudgetPercent: 1000}
}

// answers starts a backend that responds with status and the request's body. It returns the port and the
// number of requests.
func answers(t testing.TB, status int) (uint32, *atomic.Int64) {
	t.Helper()
	n := new(atomic.Int64)
	return PortOf(Backend(t, func(w http.ResponseWriter, r *http.Request) {
		n.Add(1)
		body, _ := io.ReadAll(r.Body)
		w.Header().Set("X-Status", fmt.Sprint(status))
		w.WriteHeader(status)
		w.Write(body)
	})), n
}

func wantRetries(t *testing.T, p *Proxy, retried, denied int) {
	t.Helper()
	if got := Metric(t, p, "pyserve_retries_total", "route", "/"); got != float64(retried) {
		t.Errorf("%v retries, want %d", got, retried)
	}
	if got := Metric(t, p, "pyserve_retries_denied_total", "route", "/"); got != float64(denied) {
		t.Errorf("%v retries denied, want %d", got, denied)
	}
}

func TestEachAttemptIsCountedForItsBackend(t *testing.T) {
	bad, _ := answers(t, 503)
	good, _ := answers(t, 200)
	p := Start(t, again(upTo(2), RootSite(ClosedPort(t), bad, good)))
	if res, _ := send(t, p, "GET", ""); res.StatusCode != 200 {
		t.Fatal(res.Status)
	}
	testenv.Eventually(t, "the last attempt is counted", p.Backends[2].Attempts.Used)
	for i, errors := range []uint64{1, 1, 0} {
		var c meter.Counts
		if p.Backends[i].Attempts.AddTo(&c); c.Requests != 1 || c.Errors != errors {
			t.Errorf("backend %d: %d attempts and %d errors, want 1 and %d", i, c.Requests, c.Errors, errors)
		}
	}
}

func TestRetryableStatusIsRetriedOnAnotherBackend(t *testing.T) {
	for _, c := range []struct {
		method, body string
		status       int
		want         int
	}{
		{"GET", "", 503, 200}, {"HEAD", "", 502, 200}, {"PUT", "body", 504, 200}, {"DELETE", "", 503, 200},
		{"POST", "body", 503, 503}, {"PATCH", "", 503, 503}, // not idempotent: the backend may have processed it
		{"GET", "", 500, 500}, {"GET", "", 404, 404}, {"GET", "", 599, 599},
	} {
		t.Run(fmt.Sprint(c.method, c.status), func(t *testing.T) {
			bad, asked := answers(t, c.status)
			good, _ := answers(t, 200)
			p := Start(t, again(upTo(1), RootSite(bad, good)))
			res, body := send(t, p, c.method, c.body)
			if res.StatusCode != c.want || c.method != "HEAD" && body != c.body {
				t.Errorf("%s %q, want %d", res.Status, body, c.want)
			}
			if asked.Load() != 1 {
				t.Errorf("the failing backend received %d requests", asked.Load())
			}
		})
	}
}

func TestLastFailedResponseIsForwardedUnchanged(t *testing.T) {
	var asked []*atomic.Int64
	var ports []uint32
	for range 4 {
		port, n := answers(t, 503)
		ports, asked = append(ports, port), append(asked, n)
	}
	p := Start(t, again(upTo(2), RootSite(ports...)))
	res, body := send(t, p, "PUT", "x")
	if res.StatusCode != 503 || res.Header.Get("X-Status") != "503" || body != "x" {
		t.Errorf("%s %v %q", res.Status, res.Header, body)
	}
	for i, n := range asked {
		if want := int64(1); i < 3 && n.Load() != want || i == 3 && n.Load() != 0 {
			t.Errorf("backend %d received %d requests", i, n.Load())
		}
	}
	wantRetries(t, p, 2, 0)
}

func TestRetryUsesSameBackendIfItIsTheOnlyOne(t *testing.T) {
	var n atomic.Int64
	b := Backend(t, func(w http.ResponseWriter, _ *http.Request) {
		if n.Add(1) < 3 {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	p := Start(t, again(upTo(2), RootSite(PortOf(b))))
	if res, _ := send(t, p, "GET", ""); res.StatusCode != 200 || n.Load() != 3 {
		t.Errorf("%s; the backend received %d requests", res.Status, n.Load())
	}
}

func TestDiscardedResponseKeepsBackendConnection(t *testing.T) {
	b := nodetest.NewRawBackend(t, func(c net.Conn) {
		r := bufio.NewReader(c)
		for i := 0; ; i++ {
			if _, err := nodetest.ReadHead(r); err != nil {
				return
			}
			status := "503 Service Unavailable"
			if i%2 == 1 {
				status = "200 OK"
			}
			io.WriteString(c, "HTTP/1.1 "+status+"\r\nContent-Length: 3\r\n\r\nabc")
		}
	})
	p := Start(t, again(upTo(1), RootSite(b.Port())))
	for range 3 {
		if res, body := send(t, p, "GET", ""); res.StatusCode != 200 || body != "abc" {
			t.Fatalf("%s %q", res.Status, body)
		}
		// The client can receive the response before the connection returns to the pool.
		testenv.Eventually(t, "an idle connection", func() bool { return p.Backends[0].Counters().Idle == 1 })
	}
	if c := p.Backends[0].Counters(); c.Opened != 1 {
		t.Errorf("%d connections were opened, want 1", c.Opened)
	}
}

func TestDiscardedPartialResponseClosesBackendConnection(t *testing.T) {
	var n atomic.Int64
	b := nodetest.NewRawBackend(t, func(c net.Conn) {
		if _, err := nodetest.ReadHead(bufio.NewReader(c)); err != nil {
			return
		}
		if n.Add(1) == 1 {
			io.WriteString(c, "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 30\r\n\r\nHTTP/1.1 ")
			io.Copy(io.Discard, c)
			return
		}
		io.WriteString(c, Sized("fine"))
	})
	p := Start(t, again(upTo(1), RootSite(b.Port())))
	if res, body := send(t, p, "GET", ""); res.StatusCode != 200 || body != "fine" {
		t.Errorf("%s %q", res.Status, body)
	}
}

func TestConnectFailuresAreRetriedUpToAttempts(t *testing.T) {
	good, _ := answers(t, 200)
	p := Start(t, again(upTo(3), RootSite(ClosedPort(t), ClosedPort(t), ClosedPort(t), good)))
	for _, method := range []string{"GET", "POST"} { // POST is safe to retry because no bytes were sent
		if res, _ := send(t, p, method, ""); res.StatusCode != 200 {
			t.Error(method, res.Status)
		}
	}
}

func TestConnectionClosedWithoutResponseIsRetried(t *testing.T) {
	for _, c := range []struct {
		method  string
		retries *resourcev1.Retries
		want    int
	}{
		{"GET", &resourcev1.Retries{Attempts: 1, ConnectFailure: true, Statuses: []uint32{}}, 200},
		{"GET", &resourcev1.Retries{Attempts: 1, Statuses: []uint32{502}}, 200}, // the proxy's status for this failure
		{"GET", &resourcev1.Retries{Attempts: 1, Statuses: []uint32{503}}, 502},
		{"POST", &resourcev1.Retries{Attempts: 1, ConnectFailure: true, Statuses: []uint32{502}}, 502},
	} {
		bad, _ := counting(t, func(c net.Conn) { nodetest.ReadHead(bufio.NewReader(c)) })
		good, _ := answers(t, 200)
		p := Start(t, again(c.retries, RootSite(bad.Port(), good)))
		if res, _ := send(t, p, c.method, ""); res.StatusCode != c.want {
			t.Errorf("%s %v: %s, want %d", c.method, c.retries, res.Status, c.want)
		}
	}
}

func TestZeroAttemptsDisablesRetries(t *testing.T) {
	good, _ := answers(t, 200)
	p := Start(t, again(upTo(0), RootSite(ClosedPort(t), good)))
	if res, _ := send(t, p, "GET", ""); res.StatusCode != http.StatusBadGateway {
		t.Error(res.Status)
	}
	wantRetries(t, p, 0, 0)
}

func TestZeroAttemptsDoesNotReplaceClosedIdleConnection(t *testing.T) {
	var n atomic.Int64
	second := make(chan struct{})
	b := nodetest.NewRawBackend(t, func(c net.Conn) { // responds once, then closes the connection on the second request
		r := bufio.NewReader(c)
		n.Add(1)
		nodetest.ReadHead(r)
		io.WriteString(c, Sized("fine"))
		nodetest.ReadHead(r)
		close(second)
	})
	p := Start(t, again(upTo(0), RootSite(b.Port())))
	if res, _ := send(t, p, "GET", ""); res.StatusCode != 200 {
		t.Fatal(res.Status)
	}
	testenv.Eventually(t, "an idle connection", func() bool { return p.Backends[0].Counters().Idle == 1 })
	if res, _ := send(t, p, "GET", ""); res.StatusCode != http.StatusBadGateway || n.Load() != 1 {
		t.Errorf("%s, %d connections", res.Status, n.Load())
	}
	<-second
}

// silent starts a backend that never responds. It returns the port and the number of requests.
func silent(t testing.TB) (uint32, *atomic.Int64) {
	t.Helper()
	n := new(atomic.Int64)
	return nodetest.NewRawBackend(t, func(c net.Conn) {
		if _, err := nodetest.ReadHead(bufio.NewReader(c)); err == nil {
			n.Add(1)
			io.Copy(io.Discard, c)
		}
	}).Port(), n
}

func TestPerTryTimeoutRetriesOnAnotherBackend(t *testing.T) {
	hangs, asked := silent(t)
	good, _ := answers(t, 200)
	r := upTo(1)
	r.PerTryTimeout = durationpb.New(Timeout)
	p := Start(t, again(r, RootSite(hangs, good)))
	p.Expire(t, deadline.PhaseResponse)
	if res, body := send(t, p, "PUT", "body"); res.StatusCode != 200 || body != "body" {
		t.Errorf("%s %q", res.Status, body)
	}
	if asked.Load() == 0 {
		t.Error("the slow backend received no request")
	}
}

func TestPerTryTimeoutOfAllAttemptsIs504(t *testing.T) {
	hangs, _ := silent(t)
	r := upTo(2)
	r.PerTryTimeout = durationpb.New(50 * time.Millisecond)
	p := Start(t, again(r, RootSite(hangs)))
	for range 2 { // the client's connection stays open
		if res, _ := send(t, p, "GET", ""); res.StatusCode != http.StatusGatewayTimeout {
			t.Error(res.Status)
		}
	}
	wantRetries(t, p, 4, 0)
}

func TestPostIsNotRetriedAfterTimeout(t *testing.T) {
	hangs, asked := silent(t)
	good, _ := answers(t, 200)
	p := Start(t, answersWithin(Timeout, again(upTo(2), RootSite(hangs, good))))
	p.Expire(t, deadline.PhaseResponse)
	if res, _ := send(t, p, "POST", "x"); res.StatusCode != http.StatusGatewayTimeout || asked.Load() != 1 {
		t.Errorf("%s; the backend received %d requests", res.Status, asked.Load())
	}
}

func TestRequestTimeoutCoversAllAttempts(t *testing.T) {
	hangs, asked := silent(t)
	r := upTo(10)
	r.PerTryTimeout = durationpb.New(time.Minute)
	s := again(r, RootSite(hangs))
	s.Route.Timeouts = &resourcev1.Timeouts{Request: durationpb.New(Timeout)}
	p := Start(t, s)
	p.Expire(t, deadline.PhaseResponse)
	if res, _ := send(t, p, "GET", ""); res.StatusCode != http.StatusGatewayTimeout || asked.Load() != 1 {
		t.Errorf("%s; the backend received %d requests", res.Status, asked.Load())
	}
	wantRetries(t, p, 0, 0)
}

func TestNoRetryAfterInterimResponse(t *testing.T) {
	bad, _ := counting(t,
		Once("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n"))
	good, _ := answers(t, 200)
	p := Start(t, again(upTo(2), RootSite(bad.Port(), good)))
	if res, _ := send(t, p, "GET", ""); res.StatusCode != 503 {
		t.Error(res.Status)
	}
}

// uploads are request bodies sent after the head, each with the expected status: 200 if the body can be replayed.
var uploads = []struct {
	size    int
	chunked bool
	want    int
}{
	{1, false, 200}, {proxy.MaxKept, false, 200}, {proxy.MaxKept + 1, false, 503}, {1 << 20, false, 503},
	{1000, true, 200}, {proxy.MaxKept + 1, true, 503},
}

func TestBodyIsReplayedUpToSizeLimit(t *testing.T) {
	for _, u := range uploads {
		t.Run(fmt.Sprint(u.size, u.chunked), func(t *testing.T) {
			begun := make(chan struct{}, 1)
			bad := Backend(t, func(w http.ResponseWriter, r *http.Request) {
				begun <- struct{}{}
				io.Copy(io.Discard, r.Body)
				w.WriteHeader(http.StatusServiceUnavailable)
			})
			good, _ := answers(t, 200)
			p := Start(t, again(upTo(1), RootSite(PortOf(bad), good)))
			body := strings.Repeat("x", u.size)
			w := Connect(t, p)
			if u.chunked {
				w.Send("PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n")
			} else {
				w.Send(fmt.Sprintf("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n", u.size))
			}
			<-begun
			if u.chunked {
				w.Send(fmt.Sprintf("%x\r\n%s\r\n0\r\n\r\n", u.size, body))
			} else {
				w.Send(body)
			}
			res, err := http.ReadResponse(w.In, nil)
			if err != nil {
				t.Fatal(err)
			}
			got, err := io.ReadAll(res.Body)
			if err != nil || res.StatusCode != u.want || res.StatusCode == 200 && string(got) != body {
				t.Errorf("%s with %d bytes %v, want %d", res.Status, len(got), err, u.want)
			}
		})
	}
}

func TestBodySentAfterEarlyFailureIsReplayed(t *testing.T) {
	answered := make(chan struct{})
	bad := nodetest.NewRawBackend(t, func(c net.Conn) {
		nodetest.ReadHead(bufio.NewReader(c))
		io.WriteString(c, "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
		close(answered)
	})
	good, _ := answers(t, 200)
	p := Start(t, again(upTo(1), RootSite(bad.Port(), good)))
	w := Connect(t, p)
	w.Send("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\n")
	<-answered
	p.Backends[0].SetVerdict(upstream.Verdict{State: upstream.Unhealthy})
	w.Send("bodyGET / HTTP/1.1\r\nHost: a\r\n\r\n") // the client's connection stays open for the next request
	for _, want := range []string{"body", ""} {
		res, err := http.ReadResponse(w.In, nil)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(res.Body); err != nil || res.StatusCode != 200 || string(got) != want {
			t.Fatalf("%s %q %v", res.Status, got, err)
		}
	}
}

func TestIncompleteBodyIsNotReplayed(t *testing.T) {
	answered := make(chan struct{})
	bad := nodetest.NewRawBackend(t, func(c net.Conn) {
		nodetest.ReadHead(bufio.NewReader(c))
		io.WriteString(c, "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n")
		close(answered)
		io.Copy(io.Discard, c)
	})
	good, asked := answers(t, 200)
	p := Start(t, again(upTo(1), RootSite(bad.Port(), good)))
	w := Connect(t, p)
	w.Send("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nbo")
	<-answered
	w.Conn.Close()
	testenv.Eventually(t, "the end of the request", func() bool {
		return Metric(t, p, "pyserve_requests_in_flight") == 0 && p.Backends[0].Counters().Open == 0
	})
	if asked.Load() != 0 {
		t.Error("an incomplete body was sent to another backend")
	}
}

func TestHTTP2BodyIsReplayed(t *testing.T) {
	for _, size := range []int{1, 1000, proxy.MaxKept, proxy.MaxKept + 1} {
		bad, _ := answers(t, 503)
		good, asked := answers(t, 200)
		_, c, base := StartHTTP2(t, again(upTo(1), RootSite(bad, good)))
		body := strings.Repeat("x", size)
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPut, base+"/", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		res, got := Do(t, c, req)
		want := 200
		if size > proxy.MaxKept {
			want = 503
		}
		if res.StatusCode != want || got != body || asked.Load() != int64((503-want)/303) {
			t.Errorf("%d bytes: %s with %d bytes", size, res.Status, len(got))
		}
	}
}

func TestRouteInheritsRetryBudget(t *testing.T) {
	before, err := proxy.NewRoute("/", &resourcev1.Route{Retries: upTo(1)},
		upstream.NewPool(nil, upstream.PoolOptions{}), &proxy.Env{})
	if err != nil {
		t.Fatal(err)
	}
	next, err := proxy.NewRoute("/", &resourcev1.Route{Retries: upTo(2)}, upstream.NewPool(nil, upstream.PoolOptions{}), &proxy.Env{})
	if err != nil {
		t.Fatal(err)
	}
	for before.Retries().Acquire() {
	}
	if next.Inherit(nil); !next.Retries().Acquire() {
		t.Fatal("a new route has no retry budget")
	}
	if next.Inherit(before); next.Retries().Acquire() {
		t.Error("the new route did not inherit the retry budget")
	}
	plain, err := proxy.NewRoute("/", &resourcev1.Route{}, upstream.NewPool(nil, upstream.PoolOptions{}), &proxy.Env{})
	if err != nil {
		t.Fatal(err)
	}
	plain.Inherit(before)
	if next.Inherit(plain); plain.Retries() != nil || next.Retries().Acquire() {
		t.Error("a route without retries gained or removed a retry budget")
	}
}

func TestRetryPolicyDoesNotAllocate(t *testing.T) {
	testenv.SkipIfRace(t, "it allocates")
	a := newAskerOf(t, loads[0], again(budgeted(20), Site{Route: &resourcev1.Route{}}))
	if n := testing.AllocsPerRun(1000, func() {
		if err := a.ask(); err != nil {
			t.Fatal(err)
		}
	}); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

// flakyBackend starts a backend that responds with 503 to one in oneIn requests, starting with the first, and to none if oneIn is
// 0. It adds its requests to received.
func flakyBackend(t *testing.T, oneIn int, received *atomic.Int64) uint32 {
	var own atomic.Int64
	return nodetest.NewRawBackend(t, func(c net.Conn) {
		for r := bufio.NewReader(c); ; {
			if _, err := nodetest.ReadHead(r); err != nil {
				return
			}
			received.Add(1)
			status := "200 OK"
			if n := own.Add(1) - 1; oneIn > 0 && n%int64(oneIn) == 0 {
				status = "503 Service Unavailable"
			}
			if _, err := io.WriteString(c, "HTTP/1.1 "+status+"\r\nContent-Length: 0\r\n\r\n"); err != nil {
				return
			}
		}
	}).Port()
}

// brownOut sends requests one after the other. It returns how many of them failed, and how many retries the backends received. All
// requests belong to one window of the retry budget.
func brownOut(t *testing.T, r *resourcev1.Retries, requests int, oneIn ...int) (failed, extra int) {
	t.Helper()
	var received atomic.Int64
	var ports []uint32
	for _, n := range oneIn {
		ports = append(ports, flakyBackend(t, n, &received))
	}
	s := RootSite(ports...)
	if r != nil {
		s = again(r, s)
	}
	p := Start(t, s)
	if route, _, _ := p.Table.Routes.Lookup(nil, []byte("/"), nil); r != nil {
		route.SetRetries(retry.New(r, 2000*time.Hour))
	}
	w := Connect(t, p)
	for range requests {
		w.Send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
		res, err := http.ReadResponse(w.In, nil)
		if err != nil {
			t.Fatal(err)
		}
		if res.StatusCode != 200 {
			failed++
		}
	}
	return failed, int(received.Load()) - requests
}

func budgeted(percent uint32) *resourcev1.Retries {
	return &resourcev1.Retries{Attempts: 2, BudgetPercent: percent}
}

// outages are failures that retries can hide, or that retries could make worse.
var outages = []struct {
	name   string
	oneIn  []int // for each backend, see flakyBackend
	plain  int   // failures in 1000 requests without retries
	saved  bool  // no request fails if retries are unlimited
	beyond bool  // the budget is too small to retry all failures
}{
	{"two of four backends return 503 half of the time", []int{2, 2, 0, 0}, 250, true, true},
	{"one of four backends returns 503 half of the time", []int{2, 0, 0, 0}, 125, true, false},
	{"all four backends return 503", []int{1, 1, 1, 1}, 1000, false, true},
}

func TestRetryBudgetLimitsTheLoadOfAnOutage(t *testing.T) {
	const requests = 1000
	for _, o := range outages {
		t.Run(o.name, func(t *testing.T) {
			report := func(how string, failed, extra int) {
				t.Logf("%-18s %5.1f %% of the requests fail, retries add %5.1f %% to the load",
					how, float64(failed)*100/requests, float64(extra)*100/requests)
			}
			failed, extra := brownOut(t, nil, requests, o.oneIn...)
			report("no retries:", failed, extra)
			if failed != o.plain || extra != 0 {
				t.Errorf("without retries: %d requests failed and %d were sent again, want %d and 0", failed, extra, o.plain)
			}
			failed, extra = brownOut(t, budgeted(1000), requests, o.oneIn...)
			report("unlimited retries:", failed, extra)
			if o.saved && failed != 0 || !o.saved && (failed != requests || extra != 2*requests) {
				t.Errorf("with unlimited retries: %d requests failed and %d were sent again", failed, extra)
			}
			const allowed = requests*20/100 + retry.FreeRetries
			failed, extra = brownOut(t, budgeted(20), requests, o.oneIn...)
			report("a budget of 20 %:", failed, extra)
			if extra > allowed || o.beyond && extra < allowed-1 {
				t.Errorf("with a budget: %d requests were sent again, the budget allows %d", extra, allowed)
			}
			if failed < o.plain-extra || o.saved && failed >= o.plain || !o.beyond && failed != 0 {
				t.Errorf("with a budget: %d requests failed, %d fail without retries", failed, o.plain)
			}
		})
	}
}

func TestRetryOfAnUnsentRequestNeedsNoBudget(t *testing.T) {
	good := Backend(t, func(http.ResponseWriter, *http.Request) {})
	r := budgeted(1)
	p := Start(t, again(r, RootSite(ClosedPort(t), PortOf(good))))
	exhausted := retry.New(r, 2000*time.Hour)
	for exhausted.Acquire() {
	}
	route, _, _ := p.Table.Routes.Lookup(nil, []byte("/"), nil)
	route.SetRetries(exhausted)

	for range 6 {
		if res, _ := send(t, p, "GET", ""); res.StatusCode != 200 {
			t.Errorf("status = %s, want 200", res.Status)
		}
	}
	if n := Metric(t, p, "pyserve_retries_total", "route", "/"); n == 0 {
		t.Error("no request went to the closed port first")
	}
}
