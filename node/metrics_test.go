package node

import (
	"io"
	"net/http"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
	"github.com/pyserve/pyserve/node/telemetry/accesslog"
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
	reported := make(map[string]bool)
	for _, f := range families {
		reported[f.GetName()] = true
	}
	for _, m := range metrics {
		if !reported["pyserve_"+m.name] {
			t.Errorf("pyserve_%s has no series", m.name)
		}
	}
}
