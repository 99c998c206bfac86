package counts

import (
	"iter"
	"time"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// Interval is the time between two samples of a node. If Before is nil, it begins with the node's
// process.
type Interval struct{ Before, After *fleetv1.Sample }

// Between returns the interval between two samples. It drops before if the node has restarted since.
func Between(before, after *fleetv1.Sample) Interval {
	if after.GetAt().AsDuration() < before.GetAt().AsDuration() ||
		after.GetConnectionsTotal() < before.GetConnectionsTotal() {
		before = nil
	}
	return Interval{before, after}
}

// Length returns the duration by the node's own clock, which a delayed response does not distort.
func (i Interval) Length() time.Duration {
	return i.After.GetAt().AsDuration() - i.Before.GetAt().AsDuration()
}

// All returns the node's requests.
func (i Interval) All() Counts { return Of(i.After.GetAll()).Since(Of(i.Before.GetAll())) }

// FailedHandshakes returns the number of connections that ended before their first request.
func (i Interval) FailedHandshakes() uint64 {
	return difference(i.After.GetFailedHandshakes(), i.Before.GetFailedHandshakes())
}

// Routes yields the requests by route.
func (i Interval) Routes() iter.Seq2[string, Counts] {
	name := (*fleetv1.RouteCounts).GetRoute
	return subtract(i.Before.GetRoutes(), i.After.GetRoutes(), name, HasAllRoutes(i.Before))
}

// Backends yields the attempts by backend address.
func (i Interval) Backends() iter.Seq2[string, Counts] {
	name := (*fleetv1.BackendCounts).GetAddress
	return subtract(i.Before.GetBackends(), i.After.GetBackends(), name, HasAllBackends(i.Before))
}

// Endpoints yields the attempts by the addresses of backend and endpoint.
func (i Interval) Endpoints(yield func([2]string, Counts) bool) {
	before := map[string][]*fleetv1.BackendCounts{}
	for _, b := range i.Before.GetBackends() {
		before[b.GetAddress()] = b.GetEndpoints()
	}

	for _, b := range i.After.GetBackends() {
		name := (*fleetv1.BackendCounts).GetAddress
		for endpoint, c := range subtract(before[b.GetAddress()], b.GetEndpoints(), name, false) {
			if !yield([2]string{b.GetAddress(), endpoint}, c) {
				return
			}
		}
	}
}

// HasAllRoutes reports whether a sample lists every route with requests.
func HasAllRoutes(s *fleetv1.Sample) bool { return len(s.GetRoutes()) >= int(s.GetRouteCount()) }

// HasAllBackends reports whether a sample lists every backend with attempts. Older nodes list none.
func HasAllBackends(s *fleetv1.Sample) bool {
	return s != nil && s.BackendCount != nil && len(s.GetBackends()) >= int(s.GetBackendCount())
}

// subtract yields the increase of each entry. Unless before is complete, it skips those that before
// lacks.
func subtract[E interface{ GetCounts() *fleetv1.Counts }](
	before, after []E, name func(E) string, complete bool,
) iter.Seq2[string, Counts] {
	return func(yield func(string, Counts) bool) {
		old := make(map[string]*fleetv1.Counts, len(before))
		for _, e := range before {
			old[name(e)] = e.GetCounts()
		}
		for _, e := range after {
			was, listed := old[name(e)]
			if (listed || complete) && !yield(name(e), Of(e.GetCounts()).Since(Of(was))) {
				return
			}
		}
	}
}
