package node

import (
	"cmp"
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

// Applied returns the live release, or nil. The caller must not modify it.
func (n *Node) Applied() *fleetv1.Release {
	if g := n.live.Load(); g != nil {
		return g.release
	}
	return nil
}

// ListenAddress returns the main listener's bound host:port, or "" if the node is not serving.
func (n *Node) ListenAddress() string {
	if g := n.live.Load(); g != nil {
		return g.main().port.Address()
	}
	return ""
}

// Listeners returns the live listeners with their bound addresses, main listener first.
func (n *Node) Listeners() []*fleetv1.ListenerStatus {
	live := n.live.Load()
	if live == nil {
		return nil
	}
	all := make([]*fleetv1.ListenerStatus, 0, len(live.services))
	for _, s := range live.services {
		all = append(all, &fleetv1.ListenerStatus{Name: model.ListenerDisplayName(s.name), Listen: s.port.Address(), Tls: s.tls != nil})
	}
	return all
}

// Ready reports whether the node serves a generation and is not draining.
func (n *Node) Ready() bool { return n.live.Load() != nil && !n.Draining() }

// Draining reports whether clients should move to other nodes, after Drain or Stop.
func (n *Node) Draining() bool { return n.stopping.Load() || n.draining.Load() }

// Stopping reports whether Stop was called, after which no generations are accepted.
func (n *Node) Stopping() bool { return n.stopping.Load() }

// Changed returns a channel that is signaled when the live generation, a backend's state or Draining changes.
// Signals are coalesced.
func (n *Node) Changed() <-chan struct{} { return n.changed }

// verdictChanged signals a health change. Package health has already logged it.
func (n *Node) verdictChanged(b *upstream.Backend) {
	if b.Spec().TCP && b.Verdict().State == upstream.Unhealthy {
		n.tcp.recheck.signal()
	}
	n.changed.signal()
}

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

// EachBackend yields the status of every backend of every live route, sorted by route and address. It runs
// after every apply and health change, possibly on hundreds of thousands of backends, so it builds no list
// and pauses periodically.
func (n *Node) EachBackend() iter.Seq[BackendStatus] {
	return func(yield func(BackendStatus) bool) {
		for s := range n.EachBackendWithEndpoints() {
			if !yield(s) {
				return
			}
		}
	}
}

// EachBackendWithEndpoints is like EachBackend, but also yields each backend's endpoints, sorted by key. The slice is
// valid until the next iteration.
func (n *Node) EachBackendWithEndpoints() iter.Seq2[BackendStatus, []EndpointStatus] {
	return func(yield func(BackendStatus, []EndpointStatus) bool) {
		n.live.Load().eachRow(func(row statusRow) bool { return row.yieldStatus(yield) })
	}
}

// EachBackendName is like EachBackend, but yields only each backend's route name and address, without scanning
// endpoints.
func (n *Node) EachBackendName() iter.Seq2[string, string] {
	return func(yield func(route, address string) bool) {
		n.live.Load().eachRow(func(row statusRow) bool { return yield(row.route.Name(), row.address) })
	}
}

// EachFailOpenBackend is like EachBackend, but skips the pools that are not failing open.
func (n *Node) EachFailOpenBackend() iter.Seq[BackendStatus] {
	return func(yield func(BackendStatus) bool) {
		n.live.Load().eachRow(func(row statusRow) bool {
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
}

// eachRow yields the backend status rows of all routes. g may be nil.
func (g *Generation) eachRow(yield func(statusRow) bool) {
	if g == nil {
		return
	}
	var pace bundle.Pace
	for _, r := range g.routes {
		pace.Step()
		if !eachRowOf(r, yield) {
			return
		}
	}
}

// Backends returns all backend statuses as protobuf messages; see EachBackend.
func (n *Node) Backends() []*fleetv1.BackendStatus {
	var all []*fleetv1.BackendStatus
	for s, endpoints := range n.EachBackendWithEndpoints() {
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
			if source := m.Backend.Spec().Source; part > 0 && source != nil {
				address = cmp.Or(source.Key, address) // parts may differ only in their Consul tags
			}
			if part > 0 {
				split = append(split, statusRow{r, address, p, m})
			} else if !yield(statusRow{r, address, p, m}) {
				return false
			}
		}
	}
	slices.SortStableFunc(split, func(a, b statusRow) int { return strings.Compare(a.address, b.address) })
	for _, s := range split {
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
	s.FailOpen = s.State == fleetv1.BackendState_BACKEND_STATE_UNHEALTHY && p.FailsOpen() &&
		(len(endpoints) > 0 || m.Backend.Spec().Source == nil)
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
