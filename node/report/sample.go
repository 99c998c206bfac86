package report

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/upstream"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// maxSampledRoutes is the maximum number of routes in a sample.
const maxSampledRoutes = 1000

// MaxEndpointSeries is the maximum number of endpoints per backend in a sample and in the metrics.
const MaxEndpointSeries = 100

// Sample returns the cumulative counters, in total and for the given number of routes. live may be nil.
func Sample(live *Generation, meters *meter.Set, routes int, by meter.Selection) *fleetv1.Sample {
	all, selected, used := meters.Sample(min(routes, maxSampledRoutes), by)
	open, total := meters.Connections()
	m := &fleetv1.Sample{
		Connections: open, ConnectionsTotal: total, All: withOutcomes(&all), RouteCount: uint32(used),
		Bounds:   meter.Bounds(),
		Revision: live.revision(),
	}
	for i := range selected {
		m.Routes = append(m.Routes, &fleetv1.RouteCounts{Route: text(selected[i].Route),
			Counts: withOutcomes(&selected[i].Counts)})
	}
	if live != nil && by == meter.Busiest {
		m.Backends, m.BackendCount = live.busiestBackends(min(routes, maxSampledRoutes))
	}
	return m
}

// busiestBackends returns the backends with the most attempts, and the number of backends with at least one
// attempt. Backends that share an address are combined.
func (g *Generation) busiestBackends(limit int) (busiest []*fleetv1.BackendCounts, used *uint32) {
	sums, endpoints := make(countsByAddress), make(map[string]countsByAddress)
	for b := range g.Backends(func(b *upstream.Backend) bool { return b.Attempts.Used() || b.HasEndpoints() }) {
		sums.add(b.Address(), b)
		for _, e := range b.Endpoints() {
			if !e.Attempts.Used() {
				continue
			}
			if endpoints[b.Address()] == nil {
				endpoints[b.Address()] = make(countsByAddress)
			}
			endpoints[b.Address()].add(e.Endpoint(), e)
		}
	}
	busiest = sums.busiest(limit)
	for _, b := range busiest { // endpoints have a separate, shared limit
		b.Endpoints = endpoints[b.GetAddress()].busiest(min(limit, MaxEndpointSeries))
		limit -= len(b.Endpoints)
	}
	return busiest, proto.Uint32(uint32(len(sums)))
}

// EndpointTraffic returns the attempts of the queried endpoints and of the list's other endpoints.
func EndpointTraffic(registry *upstream.Registry, q *fleetv1.EndpointQuery) *fleetv1.EndpointTraffic {
	var queried, others meter.Counts
	var open uint64
	addresses := slices.Sorted(slices.Values(q.GetAddresses()))
	for _, b := range registry.BackendsOf(q.GetKey()) {
		for _, e := range b.Endpoints() {
			if _, found := slices.BinarySearch(addresses, e.Endpoint()); found {
				e.AddAttempts(&queried)
			} else {
				e.AddAttempts(&others)
				open += uint64(e.InFlight())
			}
		}
	}
	return &fleetv1.EndpointTraffic{
		Queried: withOutcomes(&queried), Others: withOutcomes(&others), OthersOpen: open,
	}
}

type countsByAddress map[string]*meter.Counts

func (sums countsByAddress) add(address string, b *upstream.Backend) {
	sum := cmp.Or(sums[address], new(meter.Counts))
	if b.AddAttempts(sum); sum.Requests > 0 {
		sums[address] = sum
	}
}

func (sums countsByAddress) busiest(limit int) (busiest []*fleetv1.BackendCounts) {
	addresses := slices.SortedFunc(maps.Keys(sums), func(a, b string) int {
		return cmp.Or(cmp.Compare(sums[b].Requests, sums[a].Requests), cmp.Compare(a, b))
	})
	for _, address := range addresses[:min(len(addresses), limit)] {
		busiest = append(busiest, &fleetv1.BackendCounts{Address: text(address), Counts: counts(sums[address])})
	}
	return busiest
}

func counts(c *meter.Counts) *fleetv1.Counts {
	failures := c.Errors - c.NoResponse + c.Failures[upstreamAfter]
	for status, n := range c.GRPC {
		if proxy.FailedGRPC(status) {
			failures += n
		}
	}
	return &fleetv1.Counts{
		Requests: c.Requests, Errors: c.Errors, Refused: c.ClientErrors, Received: c.Received, Sent: c.Sent,
		Buckets:   slices.Clone(c.Buckets[:]),
		CacheHits: c.CacheHits, CacheMisses: c.CacheMisses,
		Failures: &failures, WithoutResponse: c.Failures[upstreamBefore] + c.Failures[internal],
	}
}

func withOutcomes(c *meter.Counts) *fleetv1.Counts {
	m, o := counts(c), &c.Outcomes
	buckets := o.Buckets[:]
	for len(buckets) > 0 && buckets[len(buckets)-1] == 0 {
		buckets = buckets[:len(buckets)-1]
	}

	m.Outcomes = &fleetv1.Outcomes{
		Successes: o.Count[meter.Success], Redirects: o.Count[meter.Redirected],
		Rejected: o.Count[meter.Rejected], Unanswered: o.Count[meter.Unanswered], Silent: o.Silent,
		Denied:        o.Denied,
		KnownFailed:   o.Known[meter.Failed] + o.Known[meter.Unanswered],
		KnownRejected: o.Known[meter.Redirected] + o.Known[meter.Rejected],
		Waiting:       o.Waiting, ActiveSeconds: o.ActiveSeconds, Buckets: slices.Clone(buckets),
	}
	return m
}

// Indexes of failure classes in meter.Counts.Failures.
var (
	upstreamBefore = slices.Index(proxy.Classes(), string(proxy.ClassUpstreamBefore))
	upstreamAfter  = slices.Index(proxy.Classes(), string(proxy.ClassUpstreamAfter))
	internal       = slices.Index(proxy.Classes(), string(proxy.ClassOurs))
)
