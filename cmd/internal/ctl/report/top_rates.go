package report

import (
	"cmp"
	"maps"
	"slices"

	"github.com/pyserve/pyserve/control/counts"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// RatedBackend is a route's backend with its traffic rates. The rates are summed over all routes that use the
// backend.
type RatedBackend struct {
	Backend
	Rates *BackendRates `json:"rates"` // nil if unknown
}

// WithRates returns up to limit backends with their rates, least healthy first.
func WithRates(backends []Backend, busy []TopBackend, before, after map[string]*operatorv1.NodeSample, limit int) []RatedBackend {
	slices.SortStableFunc(backends, func(a, b Backend) int { return cmp.Compare(severity(a.State), severity(b.State)) })
	rates := map[string]*BackendRates{}
	for i := range busy {
		rates[busy[i].Backend] = &busy[i].BackendRates
	}
	idle := new(BackendRates)
	for name, n := range after {
		if s := n.GetSample(); s != nil && (before[name].GetSample() == nil || !counts.HasAllBackends(s)) {
			idle = nil // unlisted backends may have traffic
		}
	}
	out := []RatedBackend{}
	for _, b := range backends[:min(len(backends), limit)] {
		out = append(out, RatedBackend{b, cmp.Or(rates[b.Address], idle)})
	}
	return out
}

// severity ranks backend states, worst first.
func severity(state string) int {
	return slices.Index(operatorv1.BackendStates, operatorv1.BackendState(state))
}

func SamplesByNode(m *operatorv1.ListSamplesResponse) map[string]*operatorv1.NodeSample {
	out := map[string]*operatorv1.NodeSample{}
	for _, n := range m.GetNodes() {
		out[n.GetNode()] = n
	}
	return out
}

// TopOf computes rates from two samples. A node has no rates if it lacks a first sample or restarted between
// the two.
func TopOf(before, after map[string]*operatorv1.NodeSample, limit int) Top {
	out := Top{Nodes: []topNode{}, Routes: []topRoute{}, Backends: []TopBackend{}}
	routes, backends := rateSums{}, rateSums{}
	endpoints := map[string]rateSums{} // keyed by backend
	for name, now := range after {
		row := topNode{Name: name, Note: now.GetFailure(), noSample: now.GetSample() == nil}
		if sample := now.GetSample(); sample != nil {
			row.InFlight, row.WebSockets = sample.GetLoad().GetRequests(), sample.GetLoad().GetTunnels()
			row.Connections = sample.GetConnections()
			if i := counts.Between(before[name].GetSample(), sample); i.Before == nil || i.Length() <= 0 {
				row.Note = "new or restarted; waiting for the next sample"
			} else {
				var d rateSum
				d.add(i.All(), i)
				row.topRates = d.rates()
				out.Seconds = max(out.Seconds, i.Length().Seconds())
				for route, c := range i.Routes() {
					routes.add(route, c, i)
				}
				for backend, c := range i.Backends() {
					backends.add(backend, c, i)
				}
				for addresses, c := range i.Endpoints {
					if endpoints[addresses[0]] == nil {
						endpoints[addresses[0]] = rateSums{}
					}
					endpoints[addresses[0]].add(addresses[1], c, i)
				}
			}
		}
		out.Nodes = append(out.Nodes, row)
	}
	slices.SortFunc(out.Nodes, func(a, b topNode) int { return cmp.Compare(a.Name, b.Name) })
	eachBusiest(routes, limit, func(name string, r topRates) { out.Routes = append(out.Routes, topRoute{name, r}) })
	eachBusiest(backends, limit, func(address string, r topRates) {
		b := TopBackend{Backend: address, BackendRates: r.ofBackend()}
		eachBusiest(endpoints[address], limit, func(endpoint string, r topRates) {
			b.Endpoints = append(b.Endpoints, TopEndpoint{endpoint, r.ofBackend()})
		})
		out.Backends = append(out.Backends, b)
	})
	return out
}

// eachBusiest calls add for up to limit entries, busiest first.
func eachBusiest(sums rateSums, limit int, add func(name string, r topRates)) {
	names := slices.SortedFunc(maps.Keys(sums), func(a, b string) int {
		return cmp.Or(cmp.Compare(sums[b].requests, sums[a].requests), cmp.Compare(a, b))
	})
	for _, name := range names[:min(len(names), max(limit, 0))] {
		if d := sums[name]; d.requests > 0 {
			add(name, d.rates())
		}
	}
}

func (r topRates) ofBackend() BackendRates {
	return BackendRates{r.Requests, r.Errors, r.Refused, r.P50, r.P95, r.P99}
}

type rateSums map[string]*rateSum

func (sums rateSums) add(name string, c counts.Counts, i counts.Interval) {
	if sums[name] == nil {
		sums[name] = new(rateSum)
	}
	sums[name].add(c, i)
}

// rateSum accumulates the per-second rates of several nodes.
type rateSum struct {
	requests, errors, refused, received, sent float64
	cacheHits, cacheMisses                    float64
	buckets, bounds                           []float64
}

func (d *rateSum) add(c counts.Counts, i counts.Interval) {
	rate := func(n uint64) float64 { return float64(n) / i.Length().Seconds() }
	d.requests += rate(c.Requests)
	d.errors += rate(c.Errors)
	d.refused += rate(c.ClientErrors)
	d.received += rate(c.Received)
	d.sent += rate(c.Sent)
	d.cacheHits += rate(c.CacheHits)
	d.cacheMisses += rate(c.CacheMisses)

	d.bounds = i.After.GetBounds()
	d.buckets = append(d.buckets, make([]float64, max(len(c.Durations)-len(d.buckets), 0))...)
	for bucket, n := range c.Durations {
		d.buckets[bucket] += rate(n)
	}
}

func (d *rateSum) rates() topRates {
	quantile := func(q float64) float64 { return 1000 * counts.Quantile(q, d.buckets, d.bounds) }
	return topRates{
		Requests: d.requests, Errors: d.errors, Refused: d.refused, Received: d.received, Sent: d.sent,
		P50: quantile(0.5), P95: quantile(0.95), P99: quantile(0.99),
		CacheHits: d.cacheHits, CacheMisses: d.cacheMisses,
	}
}
