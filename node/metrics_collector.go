package node

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/filter/ratelimit"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/tunnel"
	"github.com/pyserve/pyserve/node/report"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/health"
	"github.com/pyserve/pyserve/node/upstream/outlier"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// snapshot holds values shared by several metrics, read once per scrape.
type snapshot struct {
	node      *Node
	serving   bool // if false, the slices and the map are empty
	traced    bool
	routes    []*proxy.Route
	mirrored  []*proxy.Route
	backends  map[string]upstream.Counters // by address
	limits    []limitUsage
	breakers  []breakerUsage
	tunnels   tunnel.Totals
	health    health.Counters
	ejections outlier.Totals
}

type limitUsage struct {
	route string
	ratelimit.Usage
	shared bool // whether the limit is cluster-wide; if not, passed and used are zero
	passed ratelimit.Passed
	used   uint64
}

type breakerUsage struct {
	route              string
	upstream.Occupancy // summed over the route's pools
}

func newSnapshot(n *Node) *snapshot {
	s := &snapshot{node: n, tunnels: n.tunnels.Totals(), health: n.prober.Counters(), ejections: n.outliers.totals()}
	live := n.live.Load()
	if live == nil {
		return s
	}
	s.serving, s.routes, s.mirrored, s.backends = true, live.routes, live.mirrored, live.countersByAddress()
	s.traced = live.tracer != nil
	now := ratelimit.Clock(time.Now())
	for _, r := range live.rateLimited {
		l := limitUsage{route: r.Name(), Usage: r.RateLimit().Usage(now)}
		if shared := r.RateLimit().Shared(); shared != nil {
			l.shared, l.used = true, shared.Used()
			_, l.passed = shared.Usage(now)
		}
		s.limits = append(s.limits, l)
	}
	for _, r := range live.withBreaker {
		s.breakers = append(s.breakers, breakerUsage{r.Name(), occupancy(r)})
	}
	return s
}

// occupancy sums the circuit breaker occupancy of a route's pools.
func occupancy(r *proxy.Route) (sum upstream.Occupancy) {
	for _, p := range r.EachPool {
		if !p.HasCircuitBreaker() {
			continue
		}
		o := p.Occupancy()
		sum.Requests += o.Requests
		sum.Pending += o.Pending
		sum.Refused += o.Refused
		sum.Expired += o.Expired
		sum.Share, sum.ClusterScope = sum.Share+o.Share, sum.ClusterScope || o.ClusterScope
	}
	return sum
}

// countersByAddress returns backend counters, summed over backends that share an address.
func (g *Generation) countersByAddress() map[string]upstream.Counters {
	sums := make(map[string]upstream.Counters)
	for b := range g.distinctBackends(func(*upstream.Backend) bool { return true }) {
		sum := sums[b.Address()]
		sum.Add(b.Counters())
		sums[b.Address()] = sum
	}
	return sums
}

// backendUp adds one series per route and address. An address is up if any of the route's backends at that
// address is.
func backendUp(s *snapshot, add addSeries) {
	type key struct{ route, address string }
	up := make(map[key]bool)
	for b := range s.node.Routes().EachBackend() {
		k := key{b.Route, b.Address}
		up[k] = up[k] || isUp(b.State)
	}
	for k, is := range up {
		add(oneIf(is), k.route, k.address)
	}
}

// failsOpen reports whether any of the route's pools is failing open, and whether any could. Failing open
// requires at least two backends or endpoints.
func failsOpen(r *proxy.Route) (open, possible bool) {
	for _, p := range r.EachPool {
		open = open || p.FailsOpen()
		possible = possible || len(p.Members()) > 1 || len(p.Members()) == 1 && len(p.Members()[0].Backend.Endpoints()) > 1
	}
	return open, possible
}

// collector reads the metrics at scrape time, so removed routes and backends leave no stale series.
type collector struct {
	node  *Node
	descs []*prometheus.Desc // parallel to metrics
}

func newCollector(n *Node) *collector {
	c := &collector{node: n}
	for _, m := range metrics {
		c.descs = append(c.descs, prometheus.NewDesc("pyserve_"+m.name, m.help, m.labels, nil))
	}
	return c
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range c.descs {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(out chan<- prometheus.Metric) {
	s := newSnapshot(c.node)
	for i, m := range metrics {
		m.values(s, func(value float64, labels ...string) {
			out <- prometheus.MustNewConstMetric(c.descs[i], m.kind, value, labels...)
		})
	}
}

// registerMetrics registers the node's metrics. It is a no-op without a registerer.
func (n *Node) registerMetrics() error {
	if n.registerer == nil {
		return nil
	}
	if err := n.meter.Register(n.registerer); err != nil {
		return err
	}
	c := newCollector(n)
	if err := n.registerer.Register(c); err != nil {
		return fmt.Errorf("register node metrics: %w", err)
	}
	n.collector = c
	return nil
}

// endpointCounts adds the number of endpoints per route, backend and state.
func endpointCounts(s *snapshot, add addSeries) {
	for b, endpoints := range s.node.Routes().EachBackendWithEndpoints() {
		if !b.HasEndpoints {
			continue
		}
		counts := make(map[fleetv1.BackendState]int)
		for _, e := range endpoints {
			counts[e.State]++
		}
		for _, state := range report.StateOrder {
			add(float64(counts[state]), b.Route, b.Address, strings.ToLower(strings.TrimPrefix(state.String(), "BACKEND_STATE_")))
		}
	}
}

func endpointUp(s *snapshot, add addSeries) {
	for b, endpoints := range s.node.Routes().EachBackendWithEndpoints() {
		if len(endpoints) > report.MaxEndpointSeries {
			continue
		}
		for _, e := range endpoints {
			add(oneIf(isUp(e.State) && !e.Pending), b.Route, b.Address, e.Address)
		}
	}
}

func isUp(s fleetv1.BackendState) bool {
	return s == fleetv1.BackendState_BACKEND_STATE_HEALTHY || s == fleetv1.BackendState_BACKEND_STATE_UNKNOWN
}

func endpointRequests(s *snapshot, add addSeries) {
	live := s.node.live.Load()
	if live == nil {
		return
	}
	sums := make(map[[2]string]uint64)
	for b := range live.distinctBackends((*upstream.Backend).HasEndpoints) {
		if endpoints := b.Endpoints(); len(endpoints) <= report.MaxEndpointSeries {
			for _, e := range endpoints {
				sums[[2]string{b.Address(), e.Endpoint()}] += e.Counters().Requests
			}
		}
	}
	for labels, n := range sums {
		add(float64(n), labels[:]...)
	}
}

// Certificates yields each served certificate and its source, such as [model.CertificateFromFile].
func (n *Node) Certificates() iter.Seq2[*x509.Certificate, string] {
	return func(yield func(*x509.Certificate, string) bool) {
		if live := n.live.Load(); live != nil {
			for _, c := range live.certificates {
				if !yield(c.Leaf(), model.CertificateFromFile) {
					return
				}
			}
		}
		for _, c := range n.certificates.Issued() {
			source := model.CertificateFromACME
			if c.IsLocal() {
				source = model.CertificateFromLocalCA
			}
			if !yield(c.Leaf(), source) {
				return
			}
		}
	}
}

// maxExpiries is the maximum number of certificate expiry metric series. The certificates that expire first are
// reported.
const maxExpiries = 100

func certificateExpiries(s *snapshot, add addSeries) {
	addCertificates(s, add, func(leaf *x509.Certificate) int64 { return leaf.NotAfter.Unix() })
}

func certificateLifetimes(s *snapshot, add addSeries) {
	addCertificates(s, add, func(leaf *x509.Certificate) int64 {
		return leaf.NotAfter.Unix() - leaf.NotBefore.Unix()
	})
}

// addCertificates adds a series for each certificate, labeled with its first name. If certificates
// share a label, the earliest expiry wins.
func addCertificates(s *snapshot, add addSeries, value func(*x509.Certificate) int64) {
	type series struct{ name, source string }
	leaves := make(map[series]*x509.Certificate)
	for leaf, source := range s.node.Certificates() {
		names := model.CertificateNames(leaf)
		if len(names) == 0 && len(leaf.IPAddresses) > 0 {
			names = []string{leaf.IPAddresses[0].String()}
		}
		if len(names) == 0 {
			continue
		}
		key := series{names[0], source}
		if known := leaves[key]; known == nil || leaf.NotAfter.Before(known.NotAfter) {
			leaves[key] = leaf
		}
	}

	first := slices.SortedFunc(maps.Keys(leaves), func(a, b series) int {
		return cmp.Or(leaves[a].NotAfter.Compare(leaves[b].NotAfter),
			strings.Compare(a.name, b.name), strings.Compare(a.source, b.source))
	})
	for _, key := range first[:min(len(first), maxExpiries)] {
		add(float64(value(leaves[key])), key.name, key.source)
	}
}
