package fleet

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// These limits ensure that a backend and its endpoints fit in one gRPC message.
const (
	// maxEndpoints exceeds model.MaxEndpoints to allow for removed endpoints that are still draining.
	maxEndpoints       = model.MaxEndpoints * 5 / 4
	maxEndpointReason  = 200
	maxEndpointAddress = 260
)

const maxStaleNames = 10

// setEndpoints applies a node's changes to a backend's endpoints.
func (s *session) setEndpoints(key BackendKey, changes []*fleetv1.EndpointStatus) {
	if len(changes) == 0 {
		return
	}
	if s.endpoints == nil {
		s.endpoints = make(map[BackendKey]map[string]*fleetv1.EndpointStatus)
	}
	stored := s.endpoints[key]
	if stored == nil {
		stored = make(map[string]*fleetv1.EndpointStatus)
		s.endpoints[key] = stored
	}
	for _, e := range changes {
		s.backendBytes -= proto.Size(stored[e.GetAddress()])
		delete(stored, e.GetAddress())
		e.Reason = visible.Short(e.GetReason(), maxEndpointReason)
		e.ProtoReflect().SetUnknown(nil)
		if size := s.backendBytes + proto.Size(e); !e.GetGone() && len(stored) < maxEndpoints && size <= maxBackendBytes &&
			e.GetAddress() != "" && len(e.GetAddress()) <= maxEndpointAddress {
			stored[e.GetAddress()], s.backendBytes = e, size
		}
	}
}

// withEndpoints returns a stored backend status with its endpoints filled in, in unspecified order.
func (s *session) withEndpoints(key BackendKey, b *fleetv1.BackendStatus) *fleetv1.BackendStatus {
	if len(s.endpoints[key]) == 0 {
		return b
	}
	b = proto.CloneOf(b)
	b.Endpoints = slices.Collect(maps.Values(s.endpoints[key]))
	return b
}

// addEndpoints adds the health transitions of a backend's endpoints. It ignores new endpoints of a backend that
// is already down, because a host name with rotating addresses would otherwise fill the journal.
func (t *transitions) addEndpoints(before map[string]*fleetv1.EndpointStatus, wasDown bool, now *fleetv1.BackendStatus) {
	for _, e := range now.GetEndpoints() {
		old := before[e.GetAddress()]
		if e.GetPending() || old.GetPending() || wasDown && old.GetState() <= fleetv1.BackendState_BACKEND_STATE_UNKNOWN {
			continue
		}
		reason := "endpoint of " + now.GetAddress()
		if e.GetReason() != "" {
			reason = e.GetReason() + "; " + reason
		}
		t.add(old.GetState(),
			&fleetv1.BackendStatus{Route: now.GetRoute(), Address: clip(e.GetAddress()), State: e.GetState(), Reason: reason})
	}
}

func boundStaleNames(names []*fleetv1.StaleName) []*fleetv1.StaleName {
	names = names[:min(len(names), maxStaleNames)]
	for _, n := range names {
		n.Backend, n.Error = clip(n.GetBackend()), clip(n.GetError())
	}
	return names
}
