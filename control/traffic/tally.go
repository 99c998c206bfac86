package traffic

import (
	"github.com/pyserve/pyserve/control/counts"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Indexes of the counters in a tally.
const (
	requests = iota
	errors
	refused
	redirects
	cacheHits
	cacheMisses
	counters
)

// buckets is the number of buckets in a node's latency histogram.
const buckets = 16

// tally holds the request counts of one subject (the cluster, a node, a route, a backend or an endpoint), summed
// across nodes.
type tally struct {
	seconds float32 // total time that the subject was listed
	counts  [counters]float32
	latency [buckets]float32
}

// add adds the increase of a node's counters.
func (t *tally) add(c counts.Counts, scale float32) {
	for i, n := range [counters]uint64{
		requests: c.Requests, errors: c.Errors, refused: c.ClientErrors, redirects: c.Redirects,
		cacheHits: c.CacheHits, cacheMisses: c.CacheMisses,
	} {
		t.counts[i] += float32(n) * scale
	}
	for i, n := range c.Durations {
		t.latency[min(i, buckets-1)] += float32(n) * scale
	}
}

func (t *tally) merge(other *tally) {
	t.seconds += other.seconds
	for i, n := range other.counts {
		t.counts[i] += n
	}
	for i, n := range other.latency {
		t.latency[i] += n
	}
}

// rates is the compact form of [operatorv1.Rates].
type rates struct {
	perSecond     [counters]float32
	p50, p95, p99 float32 // milliseconds; 0 without requests
}

func (t *tally) rates(seconds float32, bounds []float64) rates {
	r := rates{p50: t.quantile(0.5, bounds), p95: t.quantile(0.95, bounds), p99: t.quantile(0.99, bounds)}
	for i, n := range t.counts {
		r.perSecond[i] = n / seconds
	}
	return r
}

// quantile estimates a latency quantile in milliseconds.
func (t *tally) quantile(q float64, bounds []float64) float32 {
	return float32(1000 * counts.Quantile(q, t.latency[:], bounds))
}

func (r rates) message() *operatorv1.Rates {
	m := &operatorv1.Rates{
		Requests: r.perSecond[requests], Errors: r.perSecond[errors], Refused: r.perSecond[refused],
		CacheHits: r.perSecond[cacheHits], CacheMisses: r.perSecond[cacheMisses],
		Redirects: r.perSecond[redirects],
	}
	if r.p99 > 0 {
		m.P50Ms, m.P95Ms, m.P99Ms = &r.p50, &r.p95, &r.p99
	}
	return m
}
