package traffic

import (
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Indexes of the counters in a tally.
const (
	requests = iota
	errors
	refused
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

func countersOf(c *fleetv1.Counts) [counters]uint64 {
	failed := c.GetErrors()
	if c != nil && c.Failures != nil { // excludes client disconnects; includes failed gRPC calls
		failed = c.GetFailures()
	}
	return [counters]uint64{
		requests: c.GetRequests(), errors: failed, refused: c.GetRefused(),
		cacheHits: c.GetCacheHits(), cacheMisses: c.GetCacheMisses(),
	}
}

// add adds the increase of a node's counters. A decrease, caused by removing a route, counts as zero.
func (t *tally) add(before, after *fleetv1.Counts, scale float32) {
	increase := func(a, b uint64) float32 { return float32(max(a, b)-a) * scale }
	old := countersOf(before)
	for i, n := range countersOf(after) {
		t.counts[i] += increase(old[i], n)
	}
	for i, n := range after.GetBuckets() {
		var old uint64
		if i < len(before.GetBuckets()) {
			old = before.GetBuckets()[i]
		}
		t.latency[min(i, buckets-1)] += increase(old, n)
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

// quantile estimates a latency quantile in milliseconds by linear interpolation within a bucket. The result is capped
// at the last bound.
func (t *tally) quantile(q float64, bounds []float64) float32 {
	var rank, low float64
	for _, n := range t.latency {
		rank += q * float64(n)
	}
	if rank == 0 {
		return 0
	}
	for i, bound := range bounds[:min(len(bounds), buckets)] {
		n := float64(t.latency[i])
		if rank <= n {
			return float32(1000 * (low + (bound-low)*rank/n))
		}
		rank, low = rank-n, bound
	}
	return float32(1000 * low)
}

func (r rates) message() *operatorv1.Rates {
	m := &operatorv1.Rates{
		Requests: r.perSecond[requests], Errors: r.perSecond[errors], Refused: r.perSecond[refused],
		CacheHits: r.perSecond[cacheHits], CacheMisses: r.perSecond[cacheMisses],
	}
	if r.p99 > 0 {
		m.P50Ms, m.P95Ms, m.P99Ms = &r.p50, &r.p95, &r.p99
	}
	return m
}
