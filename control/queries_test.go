package control

import (
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestExplainReturnsTheResultOfANode(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		request := &operatorv1.ExplainRequest{Method: "GET", Url: "http://a/p1/x"}
		_, err := c.Queries.Explain(t.Context(), request)
		errorIs(t, err, nodes.ErrNoServingNode)
		answer := func(reason string) func(*fleetv1.NodeCommand) *fleetv1.NodeResult {
			return func(q *fleetv1.NodeCommand) *fleetv1.NodeResult {
				return &fleetv1.NodeResult{
					Route: "/p1", Reason: reason + " was asked " + string(q.GetHead()[:13]), BackendCount: 3,
					Forward:  &fleetv1.Forward{Method: "GET", Path: "/x", Host: "b:1"},
					Backends: []*fleetv1.BackendStatus{{Address: "b:1", State: fleetv1.BackendState_BACKEND_STATE_UNHEALTHY, Reason: "down"}},
					Revision: 1,
				}
			}
		}
		n1, n2 := &fleettest.Node{Name: "n1", HandleCommand: answer("n1")}, &fleettest.Node{Name: "n2", HandleCommand: answer("n2")}
		join(t, c, n1, n2)
		_, err = c.Queries.Explain(t.Context(), request)
		errorIs(t, err, nodes.ErrNoServingNode)
		mustApply(t, c, document(1))
		m, err := c.Queries.Explain(t.Context(), request)
		if err != nil || m.GetNode() != "n1" || m.GetRoute() != "/p1" || m.GetForward().GetHost() != "b:1" || m.GetRevision() != 1 ||
			m.GetReason() != "n1 was asked GET /p1/x HTT; 2 more backends are not listed" || m.GetBackends()[0].GetState() != "unhealthy" {
			t.Errorf("got %v, %v", m, err)
		}
		request.Node = "n2"
		if m, err := c.Queries.Explain(t.Context(), request); err != nil || m.GetNode() != "n2" {
			t.Errorf("got %v, %v", m, err)
		}
		request.Node = "n3"
		_, err = c.Queries.Explain(t.Context(), request)
		errorIs(t, err, fleet.ErrNotConnected)
		request.Url = "ftp://a"
		_, err = c.Queries.Explain(t.Context(), request)
		errorIs(t, err, nodes.ErrInvalidQuery)
	})
}

func TestExplainBackendReturnsTheResultOfANode(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		request := &operatorv1.ExplainBackendRequest{Address: "b:1"}
		_, err := c.Queries.ExplainBackend(t.Context(), request)
		errorIs(t, err, nodes.ErrNoServingNode)
		knows := &fleettest.Node{Name: "n1", HandleCommand: func(q *fleetv1.NodeCommand) *fleetv1.NodeResult {
			return &fleetv1.NodeResult{Revision: 1, Verdicts: &fleetv1.Verdicts{
				Evidence: []*fleetv1.Evidence{{DecidedBy: "asked about " + q.GetBackend()}},
			}}
		}}
		old := &fleettest.Node{Name: "n2", HandleCommand: func(*fleetv1.NodeCommand) *fleetv1.NodeResult {
			return &fleetv1.NodeResult{Status: 400}
		}}
		join(t, c, knows, old)
		mustApply(t, c, document(1))
		m, err := c.Queries.ExplainBackend(t.Context(), request)
		if err != nil || m.GetNode() != "n1" || m.GetRevision() != 1 || m.GetBackends()[0].GetDecidedBy() != "asked about b:1" {
			t.Errorf("got %v, %v", m, err)
		}
		_, err = c.Queries.ExplainBackend(t.Context(), &operatorv1.ExplainBackendRequest{Address: "b:1", Node: "n2"})
		errorIs(t, err, nodes.ErrCommandFailed)
		for _, address := range []string{"", "b", strings.Repeat("b", maxBackendAddress) + ":1"} {
			_, err = c.Queries.ExplainBackend(t.Context(), &operatorv1.ExplainBackendRequest{Address: address})
			errorIs(t, err, nodes.ErrInvalidQuery)
		}
	})
}

func TestSamplesOfEveryNode(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		counts := func(q *fleetv1.NodeCommand) *fleetv1.NodeResult {
			return &fleetv1.NodeResult{Sample: &fleetv1.Sample{RouteCount: q.GetTake().GetRoutes()}}
		}
		old := func(*fleetv1.NodeCommand) *fleetv1.NodeResult {
			return &fleetv1.NodeResult{Reason: "the request is empty"}
		}
		join(t, c, &fleettest.Node{Name: "n1", HandleCommand: counts}, &fleettest.Node{Name: "n2", HandleCommand: old})
		m := c.Commands.Samples(t.Context(), &operatorv1.ListSamplesRequest{Routes: 1 << 30})
		if len(m.GetNodes()) != 2 {
			t.Fatalf("got %v", m)
		}
		if n1 := m.GetNodes()[0]; n1.GetNode() != "n1" || n1.GetSample().GetRouteCount() != maxSampleRoutes || n1.GetFailure() != "" {
			t.Errorf("n1: %v", n1)
		}
		if n2 := m.GetNodes()[1]; n2.GetNode() != "n2" || n2.GetSample() != nil || n2.GetFailure() == "" {
			t.Errorf("n2: %v", n2)
		}
	})
}
