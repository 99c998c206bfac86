package node

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
	"github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/telemetry/accesslog"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// A node that uses every feature reports every metric. The registry validates names, help strings and labels.
func TestEveryMetricIsReported(t *testing.T) {
	log, err := accesslog.New(accesslog.Options{Writer: io.Discard})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { log.Close(t.Context()) })
	registry := prometheus.NewPedanticRegistry()
	n := newNode(t, Options{Registerer: registry, AccessLog: log, Memory: budget.New(1<<30, budget.DefaultCap)})
	a, b := newStatusBackend(t, http.StatusOK), newStatusBackend(t, http.StatusOK)
	build := splitBuild(a.port, b.port).Route("/pool", a.port, b.port)
	build.Pools["/pool"].CircuitBreaker = &resourcev1.CircuitBreaker{
		MaxRequests: 1, Scope: resourcev1.RateScope_RATE_SCOPE_CLUSTER,
	}
	build.Routes["/pool"].RateLimit = clusterRateLimitBuild(1, a.port).Routes["/"].RateLimit
	build.Routes["/pool"].Mirror = &resourcev1.Mirror{Host: "127.0.0.1", Port: b.port, Percent: 1}
	build.Pools["/pool"].Backends = append(build.Pools["/pool"].Backends, &resourcev1.Backend{Service: "api", Weight: 1})
	build.Pools["db"] = &resourcev1.Pool{}
	build.Routes["db"] = &resourcev1.Route{
		Pool: "db", Listeners: []string{"default"}, Tcp: &resourcev1.TcpRoute{Sni: []string{"db"}},
	}
	n.SetEndpoints("service:api", loopbackEndpoints(a.port))
	pair := certtest.New(t).Issue(t, "a.example")
	apply(t, n, 1, traced(build.Serve(pair.ChainPEM, pair.KeyPEM), nodetest.NewCollector(t)))
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	// These have a series for each result that has occurred. An end-to-end test causes some.
	reported := map[string]bool{"pyserve_logins_total": true, "pyserve_tls_handshake_failures_total": true}
	for _, f := range families {
		reported[f.GetName()] = true
	}
	for _, m := range metrics {
		if !reported["pyserve_"+m.name] {
			t.Errorf("pyserve_%s has no series", m.name)
		}
	}
}

// valuesOf returns a metric's values keyed by label values, which are ordered by label name.
func valuesOf(t *testing.T, registry *prometheus.Registry, name string) map[string]float64 {
	t.Helper()
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	values := make(map[string]float64)
	for _, f := range families {
		if f.GetName() != name {
			continue
		}
		for _, m := range f.GetMetric() {
			var labels []string
			for _, l := range m.GetLabel() {
				labels = append(labels, l.GetValue())
			}
			values[strings.Join(labels, " ")] = m.GetCounter().GetValue() + m.GetGauge().GetValue() // one of them is nil
		}
	}
	return values
}

// eventuallyReports waits until a metric has exactly these values.
func eventuallyReports(t *testing.T, registry *prometheus.Registry, name string, want map[string]float64) {
	t.Helper()
	testenv.Eventually(t, fmt.Sprint(name, " is ", want), func() bool { return maps.Equal(valuesOf(t, registry, name), want) })
}

func TestCircuitBreakerMetricValues(t *testing.T) {
	registry := prometheus.NewRegistry()
	n := newNode(t, Options{Registerer: registry})
	received, respond := make(chan bool), make(chan bool)
	s := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		received <- true
		<-respond
	}))
	t.Cleanup(s.Close)
	build := nodetest.NewBuild()
	for path, timeout := range map[string]time.Duration{"/patient": time.Hour, "/hasty": time.Millisecond} {
		build.Route(path, portOf(s))
		build.Pools[path].CircuitBreaker = &resourcev1.CircuitBreaker{
			MaxRequests: 1, MaxPending: 1, PendingTimeout: durationpb.New(timeout),
		}
	}
	apply(t, n, 1, build)
	status := make(chan int)
	send := func(path string) {
		go func() {
			response, err := http.Get("http://" + n.ListenAddress() + path)
			if err != nil {
				t.Error(err)
				status <- 0
				return
			}
			response.Body.Close()
			status <- response.StatusCode
		}()
	}
	wantStatus := func(want int) {
		t.Helper()
		if got := <-status; got != want {
			t.Errorf("status %d, want %d", got, want)
		}
	}
	for _, path := range []string{"/patient", "/hasty"} {
		send(path)
		<-received
	}
	send("/patient")
	eventuallyReports(t, registry, "pyserve_circuit_breaker_requests", map[string]float64{
		"/patient running": 1, "/patient pending": 1, "/hasty running": 1, "/hasty pending": 0,
	})
	send("/patient")
	wantStatus(http.StatusServiceUnavailable)
	for range 2 {
		send("/hasty")
		wantStatus(http.StatusServiceUnavailable)
	}
	eventuallyReports(t, registry, "pyserve_circuit_breaker_rejected_total", map[string]float64{
		"full /patient": 1, "timeout /patient": 0, "full /hasty": 0, "timeout /hasty": 2,
	})
	respond <- true
	respond <- true
	<-received
	close(respond)
	for range 3 {
		wantStatus(http.StatusOK)
	}
}

func TestFailOpenMetricValues(t *testing.T) {
	registry := prometheus.NewRegistry()
	n := newNode(t, Options{Registerer: registry})
	healthy := newStatusBackend(t, http.StatusOK).port
	failing := []uint32{newStatusBackend(t, http.StatusInternalServerError).port, newStatusBackend(t, http.StatusInternalServerError).port}
	build := nodetest.NewBuild().Route("/none", failing...).Route("/some", healthy, failing[0]).Route("/one", failing[0])
	for _, pool := range build.Pools {
		pool.HealthCheck = &resourcev1.HealthCheck{
			Type: resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_HTTP, Path: "/",
			Interval: durationpb.New(10 * time.Millisecond), Timeout: durationpb.New(time.Minute),
			HealthyThreshold: 1, UnhealthyThreshold: 1, ExpectedStatuses: []*resourcev1.StatusRange{{First: 200, Last: 200}},
		}
	}
	apply(t, n, 1, build)
	eventuallyReports(t, registry, "pyserve_route_fails_open", map[string]float64{"/none": 1, "/some": 0})
}

func TestProxyProtocolMetricValues(t *testing.T) {
	registry := prometheus.NewRegistry()
	n := newNode(t, Options{Registerer: registry})
	build := nodetest.NewBuild().Route("/", newStatusBackend(t, http.StatusOK).port)
	build.Listener.ProxyProtocol, build.Listener.TrustedProxies = true, []string{"127.0.0.0/8"}
	apply(t, n, 1, build)
	const request = "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"
	for range 2 {
		if response := nodetest.Exchange(t, n.ListenAddress(),
			"PROXY TCP4 192.0.2.1 192.0.2.2 1234 80\r\n"+request); !strings.Contains(response, " 200 OK") {
			t.Errorf("with a header: %q", response)
		}
	}
	c := nodetest.Dial(t, n.ListenAddress())
	io.WriteString(c, request)
	if response, _ := io.ReadAll(c); len(response) > 0 { // the error is nil or a reset
		t.Errorf("without a header: %q", response)
	}
	eventuallyReports(t, registry, "pyserve_proxy_protocol_connections_total", map[string]float64{"read": 2, "refused": 1})
}

// TestSampleCountsFailures triggers one kind of failure per route. The control node compares these counters
// during a rollout.
func TestSampleCountsFailures(t *testing.T) {
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.Header.Get("X-Forwarded-Prefix") {
		case "/missing":
			w.WriteHeader(http.StatusNotFound)
		case "/error":
			w.WriteHeader(http.StatusInternalServerError)
		case "/broken":
			w.Header().Set("Content-Length", "100000")
			io.WriteString(w, "begins")
			w.(http.Flusher).Flush()
			panic(http.ErrAbortHandler)
		}
	}))
	t.Cleanup(backend.Close)
	port, closed, calls := proxytest.PortOf(backend), proxytest.ClosedPort(t), serveAnywhere(t,
		&failingCalls{code: codes.Internal, failures: 10})
	n := newNode(t, Options{Listen: "127.0.0.1:0"})
	b := nodetest.NewBuild().Route("/good", port).Route("/missing", port).Route("/error", port).Route("/broken", port).
		Route("/unreachable", closed).Route("/grpc.testing.TestService", calls)
	apply(t, n, 1, b)
	c := client(t, nil)
	for _, path := range []string{"/good", "/missing", "/error", "/broken", "/unreachable"} {
		if _, err := fetch(c, "http://"+n.ListenAddress()+path); err == nil != (path == "/good") {
			t.Fatalf("%s: %v", path, err)
		}
	}
	if _, err := callService(t, n.ListenAddress()).UnaryCall(t.Context(), &grpc_testing.SimpleRequest{}); err == nil {
		t.Fatal("the call has succeeded")
	}
	testenv.Eventually(t, "all attempts and requests are counted", func() bool {
		var attempts uint64
		for _, b := range n.Sample(10).GetBackends() {
			attempts += b.GetCounts().GetRequests()
		}
		return attempts == 6 && n.Sample(10).GetAll().GetRequests() == 6
	})
	checkBackends(t, n.Sample(10), map[string][3]uint64{ // attempts, refused, errors
		fmt.Sprintf("127.0.0.1:%d", port): {4, 1, 2}, fmt.Sprintf("127.0.0.1:%d", closed): {1, 0, 1},
		fmt.Sprintf("127.0.0.1:%d", calls): {1, 0, 1},
	})
	want := map[string][3]uint64{ // refused, failures, without a response
		"/good": {}, "/missing": {1, 0, 0}, "/error": {0, 1, 0}, "/broken": {0, 1, 0},
		"/unreachable": {0, 1, 1}, "/grpc.testing.TestService": {0, 1, 0},
	}
	sample := n.Execute(&fleetv1.NodeCommand{Take: &fleetv1.TakeSample{Routes: 10, Recent: true}}).GetSample()
	for _, r := range sample.GetRoutes() {
		c := r.GetCounts()
		if got := [3]uint64{c.GetRefused(), c.GetFailures(), c.GetWithoutResponse()}; got != want[r.GetRoute()] {
			t.Errorf("%s: %v, want %v", r.GetRoute(), got, want[r.GetRoute()])
		}
		delete(want, r.GetRoute())
	}
	if len(want) > 0 || sample.GetAll().GetFailures() != 4 || sample.GetRevision() != 1 {
		t.Errorf("the sample lacks %v: %v", want, sample)
	}
}

// checkBackends compares the attempts, 4xx responses and errors of all backends, and checks that a limited
// sample contains the busiest.
func checkBackends(t *testing.T, sample *fleetv1.Sample, want map[string][3]uint64) {
	t.Helper()
	if sample.GetBackendCount() != uint32(len(want)) || len(sample.GetBackends()) != len(want) {
		t.Errorf("%d backends, and %v", sample.GetBackendCount(), sample.GetBackends())
	}
	for i, b := range sample.GetBackends() {
		c := b.GetCounts()
		if got := [3]uint64{
			c.GetRequests(), c.GetRefused(), c.GetErrors(),
		}; got != want[b.GetAddress()] || i > 0 && got[0] > sample.GetBackends()[i-1].GetCounts().GetRequests() {
			t.Errorf("%s: %v, want %v", b.GetAddress(), got, want[b.GetAddress()])
		}
	}
}
