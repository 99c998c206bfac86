// Package counts subtracts the nodes' traffic samples. It is the only code that knows which counters
// older nodes lack, when a counter starts again, and what a truncated sample omits.
package counts

import (
	"slices"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// Counts holds the counters of a set of requests. See the message Counts in fleet.proto.
type Counts struct {
	Requests uint64
	// Errors counts the failures that the client did not cause: a status of 500 or more, an equivalent
	// gRPC status, or a response that the backend aborted. NoResponse is the subset without a backend
	// response.
	Errors, NoResponse uint64
	// ClientErrors counts responses with a status of 400 to 499.
	ClientErrors           uint64
	Received, Sent         uint64 // body bytes
	CacheHits, CacheMisses uint64
	Durations              Histogram

	// These are the counters of the message Outcomes.
	Successes, Redirects, Rejected, Unanswered, Silent uint64
	KnownFailed, KnownRejected                         uint64
	Denied, ActiveSeconds                              uint64
	// Waiting is a gauge, so its difference may be negative.
	Waiting int64
	// Latency holds the durations of the successes that came from a backend.
	Latency Histogram
}

// Of converts a node's counters. m may be nil.
func Of(m *fleetv1.Counts) Counts {
	c := Counts{
		Requests: m.GetRequests(), Errors: m.GetErrors(), NoResponse: m.GetWithoutResponse(),
		ClientErrors: m.GetRefused(), Received: m.GetReceived(), Sent: m.GetSent(),
		CacheHits: m.GetCacheHits(), CacheMisses: m.GetCacheMisses(), Durations: m.GetBuckets(),
	}
	if m != nil && m.Failures != nil { // older nodes also count requests canceled by clients
		c.Errors = m.GetFailures()
	}

	o := m.GetOutcomes()
	if o == nil {
		c.Successes = difference(c.Requests, c.ClientErrors+max(c.Errors, m.GetErrors()))
		c.Rejected, c.Denied, c.Latency = c.ClientErrors, c.ClientErrors, c.Durations
		return c
	}
	c.Successes, c.Redirects, c.Rejected = o.GetSuccesses(), o.GetRedirects(), o.GetRejected()
	c.Unanswered, c.Silent, c.Denied = o.GetUnanswered(), o.GetSilent(), o.GetDenied()
	c.KnownFailed, c.KnownRejected = o.GetKnownFailed(), o.GetKnownRejected()
	c.ActiveSeconds, c.Waiting, c.Latency = o.GetActiveSeconds(), o.GetWaiting(), o.GetBuckets()
	return c
}

// Message returns the counters that a baseline needs.
func (c Counts) Message() *fleetv1.Counts {
	return &fleetv1.Counts{
		Requests: c.Requests, Errors: c.Errors, Refused: c.ClientErrors, Buckets: c.Durations,
		Outcomes: &fleetv1.Outcomes{
			Successes: c.Successes, Redirects: c.Redirects, Rejected: c.Rejected,
			Unanswered: c.Unanswered, Silent: c.Silent, KnownFailed: c.KnownFailed,
			KnownRejected: c.KnownRejected, ActiveSeconds: c.ActiveSeconds, Buckets: c.Latency,
			Denied: c.Denied,
		},
	}
}

func (c *Counts) counters() [17]*uint64 {
	return [...]*uint64{
		&c.Requests, &c.Errors, &c.NoResponse, &c.ClientErrors, &c.Received, &c.Sent,
		&c.CacheHits, &c.CacheMisses, &c.Successes, &c.Redirects, &c.Rejected, &c.Unanswered,
		&c.Silent, &c.KnownFailed, &c.KnownRejected, &c.Denied, &c.ActiveSeconds,
	}
}

// Since returns the increase from was to c. If the counters have started again, as when a route was
// removed and added, it returns c.
func (c Counts) Since(was Counts) Counts {
	if c.Requests < was.Requests {
		return c
	}
	old := was.counters()
	for i, n := range c.counters() {
		*n = difference(*n, *old[i])
	}
	c.Waiting -= was.Waiting
	c.Durations, c.Latency = c.Durations.since(was.Durations), c.Latency.since(was.Latency)
	return c
}

// Add adds more to c. It does not modify histograms that c shares with a copy.
func (c *Counts) Add(more Counts) {
	added := more.counters()
	for i, n := range c.counters() {
		*n += *added[i]
	}
	c.Waiting += more.Waiting
	c.Durations, c.Latency = c.Durations.Plus(more.Durations), c.Latency.Plus(more.Latency)
}

// Good returns the number of requests without a client or server error.
func (c Counts) Good() uint64 { return difference(c.Requests, c.ClientErrors+c.Errors) }

// difference returns now - was, or zero if the counter has decreased.
func difference(now, was uint64) uint64 { return max(now, was) - was }

// Histogram counts requests by duration. All nodes have the same buckets, shortest first. Missing
// buckets at the end are empty.
type Histogram []uint64

func (h Histogram) since(was Histogram) Histogram {
	h = slices.Clone(h)
	for i := range min(len(h), len(was)) {
		h[i] = difference(h[i], was[i])
	}
	return h
}

// Plus returns the sum of two histograms. It modifies neither.
func (h Histogram) Plus(more Histogram) Histogram {
	if len(h) < len(more) {
		h, more = more, h
	}
	if len(more) > 0 {
		h = slices.Clone(h)
	}
	for i, n := range more {
		h[i] += n
	}
	return h
}

// From returns the number of requests in a bucket and all later ones.
func (h Histogram) From(bucket int) (sum uint64) {
	for _, n := range h[min(bucket, len(h)):] {
		sum += n
	}
	return sum
}

// Quantile estimates a quantile of a histogram by linear interpolation within a bucket. The result is
// capped at the last bound, and zero without requests.
func Quantile[T float32 | float64](q float64, buckets []T, bounds []float64) float64 {
	var rank, low float64
	for _, n := range buckets {
		rank += q * float64(n)
	}
	if rank == 0 {
		return 0
	}

	for i, bound := range bounds[:min(len(bounds), len(buckets))] {
		n := float64(buckets[i])
		if rank <= n {
			return low + (bound-low)*rank/n
		}
		rank, low = rank-n, bound
	}
	return low
}
