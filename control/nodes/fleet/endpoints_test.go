package fleet

import (
	"testing"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

func TestEndpointsAreUpdatedIncrementally(t *testing.T) {
	const healthy, unhealthy = fleetv1.BackendState_BACKEND_STATE_HEALTHY, fleetv1.BackendState_BACKEND_STATE_UNHEALTHY
	s, key := &session{backends: map[BackendKey]*fleetv1.BackendStatus{}}, BackendKey{"/", "api:80"}
	report := func(state fleetv1.BackendState, changes ...*fleetv1.EndpointStatus) []transition {
		b := &fleetv1.BackendStatus{Route: key.Route, Address: key.Address, State: state, Endpoints: changes}
		defer s.setBackend(b)
		return s.transitions(&fleetv1.Status{Backends: []*fleetv1.BackendStatus{b}}).order
	}
	report(healthy, &fleetv1.EndpointStatus{Address: "a:80", State: healthy},
		&fleetv1.EndpointStatus{Address: "b:80", State: healthy})
	got := report(healthy, &fleetv1.EndpointStatus{Address: "b:80", State: unhealthy})
	if len(got) != 1 || got[0].address != "b:80" {
		t.Errorf("events %v, want one for b:80", got)
	}
	if got := report(unhealthy, &fleetv1.EndpointStatus{Address: "a:80", Gone: true}); len(got) != 1 || got[0].address != "api:80" {
		t.Errorf("events %v, want one for api:80", got)
	}
	if got := s.withEndpoints(key, s.backends[key]).GetEndpoints(); len(got) != 1 || got[0].GetAddress() != "b:80" {
		t.Errorf("endpoints %v, want b:80", got)
	}
	if got := report(unhealthy, &fleetv1.EndpointStatus{Address: "c:80", State: unhealthy}); len(got) != 0 {
		t.Errorf("events %v for a new endpoint of a backend that is down, want none", got)
	}
}
