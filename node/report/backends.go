package report

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/upstream"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// BackendStatus is the state of a backend in a route.
type BackendStatus struct {
	Route, Address string
	State          fleetv1.BackendState
	Reason         string
	Since          time.Time
	// FailOpen is set if the backend is unhealthy but receives requests because its pool has too few healthy
	// backends.
	FailOpen bool
	// HasEndpoints is set if the backend is a host name, SRV name or service, and so resolves to a list of
	// endpoints.
	HasEndpoints bool
}

// Message returns the status as reported to the control node.
func (s BackendStatus) Message() *fleetv1.BackendStatus {
	return &fleetv1.BackendStatus{
		Route: s.Route, Address: s.Address, State: s.State, Reason: s.Reason, FailOpen: s.FailOpen,
		Since: optionalTimestamp(s.Since),
	}
}

// optionalTimestamp converts t to a protobuf timestamp. It returns nil for the zero Time.
func optionalTimestamp(t time.Time) *timestamppb.Timestamp {
	if t.IsZero() {
		return nil
	}
	return timestamppb.New(t)
}

// endpointBuffers holds *[]EndpointStatus values, since a backend may have thousands of endpoints.
var endpointBuffers = sync.Pool{New: func() any { return new([]EndpointStatus) }}

// Routes are the routes of a generation, sorted by name.
type Routes []*proxy.Route

// EachBackend yields the status of every backend of every route, sorted by route and address. It runs
// after every apply and health change, possibly on hundreds of thousands of backends, so it builds no list
// and pauses periodically.
func (routes Routes) EachBackend() iter.Seq[BackendStatus] {
	return func(yield func(BackendStatus) bool) {
		for s := range routes.EachBackendWithEndpoints() {
			if !yield(s) {
				return
			}
		}
	}
}

// EachBackendWithEndpoints is like EachBackend, but also yields each backend's endpoints, sorted by key. The slice is
// valid until the next iteration.
func (routes Routes) EachBackendWithEndpoints() iter.Seq2[BackendStatus, []EndpointStatus] {
	return func(yield func(BackendStatus, []EndpointStatus) bool) {
		routes.eachRow(func(row statusRow) bool { return row.yieldStatus(yield) })
	}
}

// EachBackendName is like EachBackend, but yields only each backend's route name and address, without scanning
// endpoints.
func (routes Routes) EachBackendName() iter.Seq2[string, string] {
	return func(yield func(route, address string) bool) {
		routes.eachRow(func(row statusRow) bool { return yield(row.route.Name(), row.address) })
	}
}

// EachFailOpenBackend is like EachBackend, but skips the pools that are not failing open.
func (routes Routes) EachFailOpenBackend() iter.Seq[BackendStatus] {
	return func(yield func(BackendStatus) bool) {
		routes.eachRow(func(row statusRow) bool {
			return !row.pool.FailsOpen() || row.yieldStatus(func(s BackendStatus, _ []EndpointStatus) bool { return yield(s) })
		})
	}
}

// statusRow identifies a BackendStatus.
type statusRow struct {
	route   *proxy.Route
	address string
	pool    *upstream.Pool
	member  upstream.Member
	part    int
}

// eachRow yields the backend status rows of all routes.
func (routes Routes) eachRow(yield func(statusRow) bool) {
	var pace bundle.Pace
	for _, r := range routes {
		pace.Step()
		if !eachRowOf(r, yield) {
			return
		}
	}
}

// Backends returns all backend statuses as protobuf messages; see EachBackend.
func (routes Routes) Backends() []*fleetv1.BackendStatus {
	var all []*fleetv1.BackendStatus
	for s, endpoints := range routes.EachBackendWithEndpoints() {
		m := s.Message()
		for _, e := range endpoints {
			m.Endpoints = append(m.Endpoints, e.Message())
		}
		all = append(all, m)
	}
	return all
}

// eachRowOf yields one route's rows and reports whether iteration should continue. A backend listed
// twice in a pool is yielded once.
func eachRowOf(r *proxy.Route, yield func(statusRow) bool) bool {
	var split []statusRow
	for part, p := range r.EachPool {
		members := p.Members()
		if len(members) > 1 {
			members = mergeMembers(members)
		}
		for _, m := range members {
			address := m.Backend.Address()
			if source := m.Backend.Spec().Discovery; part > 0 && source != nil {
				address = cmp.Or(source.Key, address) // parts may differ only in their Consul tags
			}
			if part > 0 {
				split = append(split, statusRow{r, address, p, m, part})
			} else if !yield(statusRow{r, address, p, m, part}) {
				return false
			}
		}
	}
	slices.SortStableFunc(split, func(a, b statusRow) int { return strings.Compare(a.address, b.address) })
	var first statusRow // with the current address
	for _, s := range split {
		if s.address != first.address {
			first = s
		} else if s.part != first.part {
			s.address += model.PartSuffix(s.part)
		}
		if !yield(s) {
			return false
		}
	}
	return true
}

func (row statusRow) yieldStatus(yield func(BackendStatus, []EndpointStatus) bool) bool {
	p, m := row.pool, row.member
	s := serverStatus(p, m.Backend, m.Weight)
	s.Route, s.Address, s.HasEndpoints = row.route.Name(), row.address, m.Backend.HasEndpoints()
	var endpoints []EndpointStatus
	if s.HasEndpoints {
		buffer := endpointBuffers.Get().(*[]EndpointStatus)
		defer endpointBuffers.Put(buffer)
		*buffer = appendEndpoints((*buffer)[:0], p, m)
		endpoints = *buffer
		s.summarize(endpoints)
	}
	isReady := func(e EndpointStatus) bool { return !e.Pending }
	s.FailOpen = s.State == fleetv1.BackendState_BACKEND_STATE_UNHEALTHY && p.FailsOpen() &&
		(slices.ContainsFunc(endpoints, isReady) || m.Backend.Spec().Discovery == nil)
	return yield(s, endpoints)
}

// serverStatus returns the state of a backend or endpoint, the reason for that state, and when the state began.
// weight is the backend's weight.
func serverStatus(p *upstream.Pool, b *upstream.Backend, weight uint32) BackendStatus {
	v := b.Verdict()
	s := BackendStatus{State: stateOf(v.State), Reason: v.Reason, Since: v.Since}
	if e, ejected := p.Ejection(b); ejected && v.State != upstream.Unhealthy {
		s.State, s.Reason, s.Since = fleetv1.BackendState_BACKEND_STATE_EJECTED, e.Reason, e.Since
	}
	if d := b.Drained(); d != nil {
		s.State, s.Reason, s.Since = fleetv1.BackendState_BACKEND_STATE_DRAINING, d.Reason, d.Since
	} else if weight == 0 {
		s.State = fleetv1.BackendState_BACKEND_STATE_DRAINING
	}
	return s
}

// mergeMembers deduplicates members, keeping each backend's largest weight, and sorts them by address.
func mergeMembers(members []upstream.Member) []upstream.Member {
	members = slices.SortedFunc(slices.Values(members), func(a, b upstream.Member) int {
		return cmp.Or(strings.Compare(a.Backend.Address(), b.Backend.Address()),
			compareBool(a.Backend.Spec().TLS != nil, b.Backend.Spec().TLS != nil), cmp.Compare(b.Weight, a.Weight))
	})
	return slices.CompactFunc(members, func(kept, m upstream.Member) bool { return kept.Backend == m.Backend })
}

func compareBool(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	}
	return 1
}

func stateOf(s upstream.State) fleetv1.BackendState {
	switch s {
	case upstream.Unknown:
		return fleetv1.BackendState_BACKEND_STATE_UNKNOWN
	case upstream.Healthy:
		return fleetv1.BackendState_BACKEND_STATE_HEALTHY
	case upstream.Unhealthy:
		return fleetv1.BackendState_BACKEND_STATE_UNHEALTHY
	}
	return fleetv1.BackendState_BACKEND_STATE_UNSPECIFIED
}

// EndpointStatus is the state of one endpoint of a backend in a route.
type EndpointStatus struct {
	Key     uint64 // hash of Address
	Address string
	State   fleetv1.BackendState
	Reason  string
	Since   time.Time
	// InFlight is set only for terminating and removed endpoints.
	InFlight uint32
	Pending  bool

	removed bool
}

// Message returns the status as reported to the control node.
func (s EndpointStatus) Message() *fleetv1.EndpointStatus {
	return &fleetv1.EndpointStatus{
		Address: s.Address, State: s.State, Reason: s.Reason, InFlight: s.InFlight, Pending: s.Pending,
		Since: optionalTimestamp(s.Since),
	}
}

// appendEndpoints appends the statuses of a pool member's endpoints, sorted by key.
func appendEndpoints(all []EndpointStatus, p *upstream.Pool, m upstream.Member) []EndpointStatus {
	add := func(b *upstream.Backend) {
		own := serverStatus(p, b, m.Weight)
		s := EndpointStatus{Key: b.Key(), Address: b.Endpoint(), State: own.State, Reason: own.Reason, Since: own.Since}
		listed, ok := b.Listed()
		s.Pending, s.removed = listed == model.EndpointPending, !ok
		if !ok || listed == model.EndpointTerminating {
			s.State, s.Reason = fleetv1.BackendState_BACKEND_STATE_DRAINING, "terminating"
			s.Since, s.InFlight = time.Time{}, uint32(b.InFlight())
		}
		if !ok {
			s.Reason = "removed; finishing in-flight requests"
		}
		all = append(all, s)
	}
	listed, removed := m.Backend.Endpoints(), m.Backend.RemovedEndpoints()
	slices.SortFunc(removed, func(a, b *upstream.Backend) int { return cmp.Compare(a.Key(), b.Key()) })
	// An address appears twice if it was removed twice, listed again, or removed during this call.
	removed = slices.CompactFunc(removed, func(a, b *upstream.Backend) bool { return a.Key() == b.Key() })
	var pace bundle.Pace
	for _, b := range listed {
		pace.Step()
		for ; len(removed) > 0 && removed[0].Key() <= b.Key(); removed = removed[1:] {
			if removed[0].Key() < b.Key() {
				add(removed[0])
			}
		}
		add(b)
	}
	for _, b := range removed {
		add(b)
	}
	return all
}

// StateOrder lists the states from most to least usable.
var StateOrder = []fleetv1.BackendState{
	fleetv1.BackendState_BACKEND_STATE_HEALTHY, fleetv1.BackendState_BACKEND_STATE_UNKNOWN,
	fleetv1.BackendState_BACKEND_STATE_EJECTED, fleetv1.BackendState_BACKEND_STATE_UNHEALTHY,
	fleetv1.BackendState_BACKEND_STATE_DRAINING,
}

// summarize gives a backend the state of its most usable endpoint. It does nothing if there are no endpoints.
func (s *BackendStatus) summarize(endpoints []EndpointStatus) {
	var best *EndpointStatus
	total, failing := 0, 0
	for i := range endpoints {
		e := &endpoints[i]
		if e.removed || e.Pending {
			continue
		}
		total++
		if e.State == fleetv1.BackendState_BACKEND_STATE_UNHEALTHY || e.State == fleetv1.BackendState_BACKEND_STATE_EJECTED {
			failing++
		}
		if best == nil || e.State == best.State && e.Since.Before(best.Since) ||
			e.State != best.State && slices.Index(StateOrder, e.State) < slices.Index(StateOrder, best.State) {
			best = e
		}
	}
	if best == nil {
		return
	}
	s.State, s.Reason, s.Since = best.State, best.Reason, best.Since
	if failing > 0 && best.State == fleetv1.BackendState_BACKEND_STATE_HEALTHY {
		s.Reason = fmt.Sprintf("%d of %d endpoints failing", failing, total)
	}
}
