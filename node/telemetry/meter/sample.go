package meter

import (
	"cmp"
	"slices"

	"github.com/pyserve/pyserve/config/model"
)

// Counts holds the monotonic counters of one route, or their sum over all routes.
type Counts struct {
	Requests uint64
	// Errors counts requests with a 5xx status or no response, and ClientErrors counts those with a 4xx
	// status.
	Errors, ClientErrors uint64
	// NoResponse counts the subset of Errors that got no response.
	NoResponse uint64
	// Failures counts failed requests by class (see Options.Classes), and GRPC counts gRPC calls by status.
	Failures [maxClasses + 1]uint64
	GRPC     [len(model.GRPCStatuses)]uint64
	// CacheHits counts responses served from the cache without waiting for a backend's response. CacheMisses
	// counts all other cacheable requests.
	CacheHits, CacheMisses uint64
	// Received and Sent are body bytes from and to clients.
	Received, Sent uint64
	// Buckets counts requests by duration; see Bounds. The last is the overflow bucket.
	Buckets  [len(bounds) + 1]uint64
	Outcomes Outcomes
}

// RouteCounts holds a route's name and counters.
type RouteCounts struct {
	Route string
	Counts
}

// Bounds returns the inclusive upper bounds of Counts.Buckets in seconds.
func Bounds() []float64 { return slices.Clone(boundsInSeconds[:]) }

// Selection is the criterion by which [Set.Sample] selects routes.
type Selection uint8

const (
	// Busiest selects the routes with the most requests since startup.
	Busiest Selection = iota
	// Recent selects the routes with the most requests since the previous Sample call that used Recent. Each
	// error counts as ten requests.
	Recent
)

// candidate is a route that Sample may return.
type candidate struct {
	*Route
	requests uint64 // sort key
}

// Sample returns the totals over all routes, the counters of at most limit top-ranked routes in descending
// order, and the number of routes that have counted anything. Routes removed by Forget are excluded.
func (s *Set) Sample(limit int, by Selection) (all Counts, selected []RouteCounts, used int) {
	var candidates []candidate
	for _, r := range s.used() {
		c := r.counts()
		all.add(&c)
		used++
		requests := c.Requests
		if by == Recent {
			requests += 9 * (c.Errors + c.ClientErrors)
			requests -= r.counters.Load().sampled.Swap(requests)
		}
		candidates = append(candidates, candidate{r, requests})
		if len(candidates) >= 2*max(limit, 1) {
			candidates = keepBusiest(candidates, limit)
		}
	}
	for _, r := range keepBusiest(candidates, limit) {
		selected = append(selected, RouteCounts{r.name, r.counts()})
	}
	return all, selected, used
}

func keepBusiest(routes []candidate, limit int) []candidate {
	slices.SortFunc(routes, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(b.requests, a.requests), cmp.Compare(a.name, b.name))
	})
	return routes[:min(len(routes), limit)]
}

func (r *Route) counts() Counts {
	t := r.totals()
	c := Counts{Received: t.received, Sent: t.sent, Buckets: t.buckets, Failures: t.failures, GRPC: t.grpc}
	c.Outcomes = r.outcomes()
	c.CacheHits, c.CacheMisses = t.cache[CacheHit]+t.cache[CacheStale], t.cache[CacheMiss]+t.cache[CacheRevalidated]
	for i, n := range t.requests {
		c.Requests += n
		switch codeClasses[i] {
		case "none":
			c.Errors += n
			c.NoResponse = n
		case "5xx":
			c.Errors += n
		case "4xx":
			c.ClientErrors += n
		}
	}
	return c
}

func (c *Counts) add(more *Counts) {
	c.Requests += more.Requests
	c.Errors += more.Errors
	c.ClientErrors += more.ClientErrors
	c.NoResponse += more.NoResponse
	c.Received += more.Received
	c.Sent += more.Sent
	c.CacheHits += more.CacheHits
	c.CacheMisses += more.CacheMisses
	c.Outcomes.add(&more.Outcomes)
	for i, n := range more.Buckets {
		c.Buckets[i] += n
	}
	for i, n := range more.Failures {
		c.Failures[i] += n
	}
	for i, n := range more.GRPC {
		c.GRPC[i] += n
	}
}
