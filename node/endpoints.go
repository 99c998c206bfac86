package node

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/dns"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// SetEndpoints replaces the endpoints of the backends with the given model.DiscoveryKey, including those of later
// generations; see [upstream.Registry.SetEndpoints].
func (n *Node) SetEndpoints(key string, endpoints []model.Endpoint) {
	n.registry.SetEndpoints(key, endpoints)
}

// DNSAnswers exposes the latest DNS answers for backends, so that they can be saved across process restarts.
type DNSAnswers interface {
	Answers() map[string]*dns.Answer
	AnswersVersion() uint64
	RestoreAnswers(map[string]*dns.Answer)
}

// DNS returns the node's DNS answers.
func (n *Node) DNS() DNSAnswers { return n.registry }

// specOf returns a Spec with only the backend's address fields set.
func specOf(b *resourcev1.Backend) upstream.Spec {
	s := upstream.Spec{Host: b.GetHost(), Port: b.GetPort(), Socket: b.GetSocket()}
	if key := model.DiscoveryKey(b); key != "" || b.GetSrv() != "" {
		s.Source = &upstream.Source{Address: model.BackendAddress(b), Key: key, SRV: b.GetSrv()}
		name := b.GetService()[strings.IndexByte(b.GetService(), '/')+1:] // a prefix such as "shop/" is not part of the host
		s.Host = cmp.Or(name, b.GetConsul().GetName())
	}
	if k := b.GetKubernetes(); k != nil {
		s.Host = k.GetName() + "." + k.GetNamespace() + ".svc"
	}
	return s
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

// stateOrder lists the states from most to least usable.
var stateOrder = []fleetv1.BackendState{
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
			e.State != best.State && slices.Index(stateOrder, e.State) < slices.Index(stateOrder, best.State) {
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

// EndpointProgress reports the health check state and the in-flight requests and tunnels of the queried endpoints.
func (n *Node) EndpointProgress(q *fleetv1.EndpointQuery) *fleetv1.EndpointProgress {
	progress := &fleetv1.EndpointProgress{Unready: make(map[string]string)}
	if q.GetDrain() != nil {
		n.registry.SetDrainTime(q.GetKey(), q.GetDrain().AsDuration())
	}
	queried := make(map[string]bool)
	for _, address := range q.GetAddresses() {
		queried[address] = true
	}
	for _, b := range n.registry.BackendsOf(q.GetKey()) {
		for address := range queried {
			e := b.EndpointAt(address)
			if e == nil {
				progress.Unready[address] = "not known yet"
				continue
			}
			progress.Open += uint64(e.InFlight())
			if v := e.Verdict(); v.State != upstream.Healthy {
				progress.Unready[address] = text(cmp.Or(v.Reason, "not checked yet"))
			}
		}
		for _, e := range b.RemovedEndpoints() {
			if queried[e.Endpoint()] {
				progress.Open += uint64(e.InFlight())
			}
		}
	}
	return progress
}

// StaleNames returns the ten oldest DNS answers that remain in use while their lookups fail.
func StaleNames(d DNSAnswers) (stale []*fleetv1.StaleName) {
	for address, a := range d.Answers() {
		if a != nil && a.Err != nil && len(a.Records) > 0 {
			stale = append(stale, &fleetv1.StaleName{Backend: address, Resolved: timestamppb.New(a.Resolved), Error: text(a.Err.Error())})
		}
	}
	slices.SortFunc(stale, func(a, b *fleetv1.StaleName) int { return a.GetResolved().AsTime().Compare(b.GetResolved().AsTime()) })
	return stale[:min(len(stale), 10)]
}
