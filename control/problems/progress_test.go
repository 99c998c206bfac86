package problems

import (
	"fmt"
	"testing"
	"time"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// describeProgress returns the phase of each incident, and the requests and errors of its versions.
func describeProgress(findings []*Finding) (text string) {
	for _, f := range Incidents(findings) {
		text += f.GetState()
		for _, v := range f.GetVersions() {
			text += fmt.Sprintf("; %s %.0f/%.0f", v.GetName(), v.GetRates().GetRequests(), v.GetRates().GetErrors())
		}
	}
	return text
}

func TestRunningDeploy(t *testing.T) {
	const versions = "; a:1,a:2 70/0; b:1 30/3"
	for _, tt := range []struct {
		phase    string
		inFlight uint32
		want     string
	}{
		{DeployChecking, 0, "checking" + versions},
		{DeployCanary, 0, "canary" + versions},
		{DeployWatching, 0, "watching" + versions},
		{DeployDraining, 1, "draining" + versions},
		{DeployDraining, 0, ""}, // the command was interrupted
		{"", 1, ""},
	} {
		findings := new(Monitor).Update(&State{
			Now:     time.Unix(1e9, 0),
			Deploys: []*Deploy{{Service: "shop", Phase: tt.phase, Old: []string{"a:1", "a:2"}, New: []string{"b:1"}}},
			Backends: []*operatorv1.BackendSummary{{
				Route: "shop", Address: "service:shop", Weight: 1, State: "healthy",
				Endpoints: []*operatorv1.EndpointSummary{{Address: "a:1", InFlight: tt.inFlight}},
			}},
			Traffic: &operatorv1.GetTrafficResponse{Endpoints: map[string]*operatorv1.Rates{
				"a:1": {Requests: 30}, "a:2": {Requests: 40}, "b:1": {Requests: 30, Errors: 3}, "c:1": {Requests: 9},
			}},
		})
		if got := describeProgress(findings); got != tt.want {
			t.Errorf("phase %q with %d in flight: got %q, want %q", tt.phase, tt.inFlight, got, tt.want)
		}
	}
}

func TestWatchComparesTheOwnersTraffic(t *testing.T) {
	s := newSimulation(t)
	s.load["a/web"] = load{ok: 10}
	s.run(20)
	s.apply("a", unchanged)
	s.Watches = []*operatorv1.RolloutStatus{{Revision: 2, Team: "a", Watch: true, State: "watching"}}
	s.load["a/web"] = load{ok: 12}
	s.run(200) // longer than the history
	if got, want := describeProgress(s.findings), "watching; before the apply 10/0; revision 2 12/0"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestWavesCompareNodes(t *testing.T) {
	for team, want := range map[string]string{"": "running; revision 1 20/0; revision 2 10/1", "a": ""} {
		findings := new(Monitor).Update(&State{
			Status: &operatorv1.GetStatusResponse{Revision: 1, Nodes: []*operatorv1.NodeStatus{
				{Name: "n1", State: "ready", Revision: 2}, {Name: "n2", State: "ready", Revision: 1},
			}},
			Rollout: &operatorv1.RolloutStatus{Revision: 2, State: "running", Wave: 1, Team: team},
			Traffic: &operatorv1.GetTrafficResponse{Nodes: map[string]*operatorv1.Rates{
				"n1": {Requests: 10, Errors: 1}, "n2": {Requests: 20},
			}},
		})
		if got := describeProgress(findings); got != want {
			t.Errorf("team %q: got %q, want %q", team, got, want)
		}
	}
}
