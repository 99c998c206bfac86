package meter

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pyserve/pyserve/config/model"
)

var (
	requestsDesc = prometheus.NewDesc("pyserve_requests_total",
		"Completed requests, by status class.", []string{"route", "code_class"}, nil)
	secondsDesc = prometheus.NewDesc("pyserve_request_seconds",
		"Time from receiving the request headers to the end of the response, or to the upgrade.",
		[]string{"route"}, nil)
	bytesDesc = prometheus.NewDesc("pyserve_request_bytes_total",
		"Bytes of request and response bodies, received from and sent to clients.", []string{"route", "direction"}, nil)
	retriesDesc = prometheus.NewDesc("pyserve_retries_total",
		"Retries, on the same or another backend.", []string{"route"}, nil)
	grpcDesc = prometheus.NewDesc("pyserve_grpc_calls_total",
		"Completed gRPC calls, by gRPC status.", []string{"route", "grpc_status"}, nil)
	cacheDesc = prometheus.NewDesc("pyserve_cache_requests_total",
		"Requests to cached routes, by result: hit, stale, revalidated, miss or bypass.", []string{"route", "result"}, nil)
	deniedDesc = prometheus.NewDesc("pyserve_retries_denied_total",
		"Retries denied because the route's retry budget was exhausted.", []string{"route"}, nil)
	failuresDesc = prometheus.NewDesc("pyserve_request_failures_total",
		"Requests that were not forwarded completely, by cause.", []string{"route", "class"}, nil)
	inFlightDesc = prometheus.NewDesc("pyserve_requests_in_flight",
		"Requests in progress, excluding tunnels.", nil, nil)
	rejectedDesc = prometheus.NewDesc("pyserve_rejected_messages_total",
		"Messages rejected because they violate the protocol or its limits, by sender.", []string{"side", "reason"}, nil)
	connectionsDesc = prometheus.NewDesc("pyserve_client_connections",
		"Open client connections.", nil, nil)
	connectionsTotalDesc = prometheus.NewDesc("pyserve_client_connections_total",
		"Client connections accepted.", nil, nil)
)

// boundsInSeconds holds the exported bucket bounds.
var boundsInSeconds = func() (seconds [len(bounds)]float64) {
	for i, b := range bounds {
		seconds[i] = b.Seconds()
	}
	return seconds
}()

// Describe implements [prometheus.Collector].
func (s *Set) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		requestsDesc, secondsDesc, bytesDesc, retriesDesc, grpcDesc, deniedDesc, failuresDesc, inFlightDesc, rejectedDesc, connectionsDesc,
		connectionsTotalDesc, cacheDesc,
	} {
		out <- d
	}
}

// Collect implements [prometheus.Collector]. It does not block counting. Counters never decrease between
// calls, but a request that completes during a call may appear in only some of the metrics.
func (s *Set) Collect(out chan<- prometheus.Metric) {
	s.collectGauges(out)
	s.collectRejected(out)
	for _, r := range s.used() {
		t := r.totals()
		s.collectRoute(out, r.name, &t)
	}
}

// used returns a snapshot of the routes whose counters have been allocated, so that a slow scrape need not hold
// the lock.
func (s *Set) used() []*Route {
	s.mu.Lock()
	defer s.mu.Unlock()
	var used []*Route
	for _, r := range s.routes {
		if r.counters.Load() != nil {
			used = append(used, r)
		}
	}
	return used
}

func (s *Set) collectGauges(out chan<- prometheus.Metric) {
	open, opened := s.Connections()
	out <- gauge(inFlightDesc, int64(s.RequestsInFlight()))
	out <- gauge(connectionsDesc, int64(open))
	out <- counter(connectionsTotalDesc, opened)
}

func (s *Set) collectRejected(out chan<- prometheus.Metric) {
	for side := range s.rejected {
		for reason := range s.rejected[side] {
			if n := s.rejected[side][reason].Load(); n > 0 {
				out <- counter(rejectedDesc, n, sides[side], s.reasons[reason])
			}
		}
	}
}

func (s *Set) collectRoute(out chan<- prometheus.Metric, route string, t *totals) {
	for i, class := range codeClasses {
		out <- counter(requestsDesc, t.requests[i], route, class)
	}
	out <- t.exemplars.withExemplars(t.histogram(route))
	out <- counter(bytesDesc, t.received, route, "received")
	out <- counter(bytesDesc, t.sent, route, "sent")
	out <- counter(retriesDesc, t.retries, route)
	if t.retriesDenied > 0 {
		out <- counter(deniedDesc, t.retriesDenied, route)
	}
	if t.cache != [numCacheResults]uint64{} {
		for result := CacheHit; result < numCacheResults; result++ {
			out <- counter(cacheDesc, t.cache[result], route, result.String())
		}
	}
	for status, n := range t.grpc {
		if n > 0 {
			out <- counter(grpcDesc, n, route, model.GRPCStatuses[status])
		}
	}
	for i, class := range s.classes {
		if t.failures[i] > 0 || class != unknown {
			out <- counter(failuresDesc, t.failures[i], route, class)
		}
	}
}

// totals is the sum of a route's shards.
type totals struct {
	requests                  [len(codeClasses)]uint64
	buckets                   [len(bounds) + 1]uint64
	milliseconds, nanoseconds uint64
	received, sent            uint64
	retries                   uint64
	failures                  [maxClasses + 1]uint64
	retriesDenied             uint64
	grpc                      [len(model.GRPCStatuses)]uint64
	cache                     [numCacheResults]uint64
	exemplars                 *exemplars // nil if no request was traced
}

func (r *Route) totals() (t totals) {
	all := r.counters.Load()
	for i := range all.shards {
		if c := all.shards[i].Load(); c != nil {
			t.add(c)
		}
	}
	t.retriesDenied, t.exemplars = all.retriesDenied.Load(), all.exemplars.Load()
	if cache := all.cache.Load(); cache != nil {
		for i := range cache {
			addEach(t.cache[:], cache[i].results[:])
		}
	}
	if grpc := all.grpc.Load(); grpc != nil {
		for i := range grpc {
			addEach(t.grpc[:], grpc[i].calls[:])
		}
	}
	return t
}

func (t *totals) add(c *shardCounters) {
	addEach(t.requests[:], c.requests[:])
	addEach(t.buckets[:], c.buckets[:])
	addEach(t.failures[:], c.failures[:])
	t.milliseconds += c.milliseconds.Load()
	t.nanoseconds += c.nanoseconds.Load()
	t.received += c.received.Load()
	t.sent += c.sent.Load()
	t.retries += c.retries.Load()
}

func addEach(sums []uint64, counts []atomic.Uint64) {
	for i := range sums {
		sums[i] += counts[i].Load()
	}
}

// histogram returns the duration histogram. Its count must equal the sum of its buckets, so it cannot use
// t.requests: requests may complete between the two reads.
func (t *totals) histogram(route string) prometheus.Metric {
	cumulative := make(map[float64]uint64, len(bounds))
	var count uint64
	for i, n := range t.buckets {
		count += n
		if i < len(bounds) {
			cumulative[boundsInSeconds[i]] = count
		}
	}
	seconds := float64(t.milliseconds)/1e3 + float64(t.nanoseconds)/1e9
	return prometheus.MustNewConstHistogram(secondsDesc, count, seconds, cumulative, route)
}

func counter(d *prometheus.Desc, n uint64, labels ...string) prometheus.Metric {
	return prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(n), labels...)
}

func gauge(d *prometheus.Desc, n int64) prometheus.Metric {
	return prometheus.MustNewConstMetric(d, prometheus.GaugeValue, float64(n))
}
