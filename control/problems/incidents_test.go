package problems

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// wantIncidents checks the incidents, each written as "TITLE | EFFECT | … | COMMAND".
func wantIncidents(t *testing.T, findings []*Finding, want ...string) {
	t.Helper()
	var got []string
	for _, f := range List(findings, 20).GetIncidents() {
		parts := slices.Concat([]string{f.GetTitle()}, f.GetEffects(), []string{f.GetCommand()})
		got = append(got, strings.Join(parts, " | "))
	}
	if !slices.Equal(got, want) {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

func backendFor(address, state string, routes ...string) (rows []*operatorv1.BackendSummary) {
	for _, route := range routes {
		rows = append(rows, &operatorv1.BackendSummary{Route: route, Address: address, State: state, Weight: 1})
	}
	return rows
}

func deadService(name, route string) []*operatorv1.BackendSummary {
	rows := backendFor("service:"+name, "unhealthy", route)
	rows[0].Endpoints = []*operatorv1.EndpointSummary{{Address: name + ":1", State: "unhealthy"}}
	return rows
}

func TestOneIncidentPerCause(t *testing.T) {
	nodes := func(states ...string) *operatorv1.GetStatusResponse {
		status := &operatorv1.GetStatusResponse{Revision: 1}
		for i, state := range states {
			status.Nodes = append(status.Nodes, &operatorv1.NodeStatus{Name: fmt.Sprint("n", i+1), State: state})
		}
		return status
	}
	var many []string
	for i := range 100 {
		many = append(many, fmt.Sprintf("r%02d", i))
	}
	shop := &resourcev1.Route{Hosts: []string{"shop.example"}}
	failingBeside := func(state string) State {
		failing := &operatorv1.Rates{Requests: 100, Errors: 100}
		return State{
			Now:      time.Unix(1e9, 0),
			Backends: append(backendFor("a:1", state, "x"), backendFor("b:1", "healthy", "x")...),
			Traffic: &operatorv1.GetTrafficResponse{
				Seconds: 10, Routes: map[string]*operatorv1.Rates{"x": failing},
				Backends: map[string]*operatorv1.Rates{"b:1": failing},
			},
		}
	}

	for name, tt := range map[string]struct {
		state State
		want  []string
	}{
		"an application with more routes than the limit": {
			State{Backends: backendFor("a:1", "unhealthy", many...)},
			[]string{
				"Endpoint a:1 is unhealthy | Route r00 has no healthy backend (also r01, r02, r03 and 96 more) | " +
					"pyservectl why r00",
			},
		},
		"an application and a node": {
			State{Backends: backendFor("a:1", "unhealthy", "x", "y"), Status: nodes("ready", "disconnected")},
			[]string{
				"Endpoint a:1 is unhealthy | Route x has no healthy backend (also y) | pyservectl why x",
				"Node n2 is disconnected | ",
			},
		},
		"two applications on a node that fails open": {
			State{
				Backends: append(backendFor("a:1", "unhealthy", "x"), backendFor("b:1", "unhealthy", "y")...),
				Status: &operatorv1.GetStatusResponse{Revision: 1, Nodes: []*operatorv1.NodeStatus{
					{Name: "n1", State: "ready", Gossip: "alive", Revision: 1, Note: "too few healthy backends"},
				}},
				FailingOpen: map[string]bool{"n1": true},
			},
			[]string{
				"Endpoint a:1 is unhealthy | Route x has no healthy backend | pyservectl why x",
				"Endpoint b:1 is unhealthy | Route y has no healthy backend | pyservectl why y",
			},
		},
		"a few failed requests, and more failed attempts": {
			State{
				Now: time.Unix(1e9, 0), Backends: backendFor("a:1", "healthy", "x"),
				Traffic: &operatorv1.GetTrafficResponse{
					Seconds: 10, Routes: map[string]*operatorv1.Rates{"x": {Requests: 100, Errors: 2}},
					Backends: map[string]*operatorv1.Rates{"a:1": {Requests: 100, Errors: 4}},
				},
			},
			[]string{"2% of requests to x are failing | 4% of attempts to a:1 are failing | pyservectl why x"},
		},
		"two applications that share a working route": {
			State{Backends: slices.Concat(
				backendFor("a:1", "unhealthy", "both", "x"), backendFor("b:1", "unhealthy", "both", "y"),
				backendFor("c:1", "healthy", "both"),
			)},
			[]string{
				"Endpoint a:1 is unhealthy | Route x has no healthy backend | pyservectl why x",
				"Endpoint b:1 is unhealthy | Route y has no healthy backend | pyservectl why y",
			},
		},
		"two applications that share a dead route": {
			State{Backends: slices.Concat(
				backendFor("b:1", "unhealthy", "both", "y"), backendFor("a:1", "unhealthy", "both", "x"),
				backendFor("a:2", "unhealthy", "both", "x"),
			)},
			[]string{
				"Endpoint a:1 is unhealthy (also a:2) | Route both has no healthy backend (also x) | " +
					"pyservectl why both",
				"Endpoint b:1 is unhealthy | Route y has no healthy backend | pyservectl why y",
			},
		},
		"two services behind one route": {
			State{Backends: slices.Concat(deadService("a", "x"), deadService("b", "x"))},
			[]string{
				"Endpoint a:1 of service:a is unhealthy | Route x has no healthy backend | pyservectl why x",
				"Endpoint b:1 of service:b is unhealthy | pyservectl why service:b",
			},
		},
		"a dead and a badly deployed service behind one route": {
			State{
				Now: time.Unix(1e9, 0), Backends: slices.Concat(deadService("a", "x"), deadService("b", "x")),
				Deploys: []*Deploy{{Service: "b", Old: []string{"b:0"}, New: []string{"b:1"}, Ended: time.Unix(1e9, 0)}},
			},
			[]string{
				"Endpoint b:1 of service:b is unhealthy | Route x has no healthy backend | pyservectl deploy b --rollback",
				"Endpoint a:1 of service:a is unhealthy | pyservectl why service:a",
			},
		},
		"two replicas behind a working route": {
			State{Backends: slices.Concat(
				backendFor("a:1", "unhealthy", "x"), backendFor("b:1", "unhealthy", "x"),
				backendFor("c:1", "healthy", "x"),
			)},
			[]string{"Endpoint a:1 is unhealthy (also b:1) | pyservectl why a:1"},
		},
		"a dead and a failing backend of one route": {
			failingBeside("unhealthy"),
			[]string{
				"100% of requests to x are failing | 100% of attempts to b:1 are failing | pyservectl why x",
				"Endpoint a:1 is unhealthy | pyservectl why a:1",
			},
		},
		"an ejected and a failing backend of one route": {
			failingBeside("ejected"),
			[]string{
				"Endpoint a:1 is ejected | 100% of requests to x are failing | " +
					"100% of attempts to b:1 are failing | pyservectl why x",
			},
		},
		"a route whose name resembles a flag": {
			State{Backends: backendFor("a:1", "unhealthy", "-x")},
			[]string{"Endpoint a:1 is unhealthy | Route -x has no healthy backend | pyservectl why -- -x"},
		},
		"all nodes": {
			State{Status: nodes("disconnected", "disconnected")},
			[]string{"Node n1 is disconnected (also n2) | No connected node is ready | "},
		},
		"a drained backend": {
			State{Backends: backendFor("a:1", "draining", "x", "y"), Drained: []string{"a:1"}},
			[]string{"Route x has no healthy backend (also y) | pyservectl backend undrain a:1"},
		},
		"a host in maintenance": {
			State{
				Config:      &model.Resources{Routes: map[string]*resourcev1.Route{"x": shop, "y": shop}},
				Maintenance: []*fleetv1.Maintenance{{Route: "x"}, {Route: "y"}, {Route: "z"}},
			},
			[]string{
				"Route x is in maintenance (also y) | pyservectl maintenance end shop.example",
				"Route z is in maintenance | pyservectl maintenance end z",
			},
		},
		"no quorum": {
			State{Controls: []*operatorv1.ControlSummary{
				{Name: "c1", Role: "follower", Reachable: true}, {Name: "c2", Role: "follower"},
				{Name: "c3", Role: "follower"},
			}},
			[]string{"Control node c2 is unreachable (also c3) | The control nodes have no leader | pyservectl get controls"},
		},
	} {
		t.Run(name, func(t *testing.T) { wantIncidents(t, new(Monitor).Update(&tt.state), tt.want...) })
	}
}

func TestIncidentUndoesOnlyWhatEndsAllItsProblems(t *testing.T) {
	s := newSimulation(t)
	s.edit(&resourcev1.Route{}, poolOf("a"))
	s.run(200)
	s.edit(&resourcev1.Route{}, poolOf("b"))
	s.crash()
	s.run(1)
	wantIncidents(t, s.findings,
		"Endpoint b:1 is unhealthy | Route shop has no healthy backend | pyservectl rollback 2")

	s.Backends = append(s.Backends, backendFor("b:1", "unhealthy", "blog")...) // not changed by the revision
	s.run(1)
	wantIncidents(t, s.findings,
		"Endpoint b:1 is unhealthy | Route blog has no healthy backend (also shop) | pyservectl why blog")
}

func TestOldEndpointOutageDoesNotExplainNewFailures(t *testing.T) {
	for delay, want := range map[time.Duration][]string{
		time.Second: {"Endpoint a:1 is unhealthy | 100% of requests to x are failing | pyservectl why x"},
		time.Hour: {
			"100% of requests to x are failing | pyservectl why x", "Endpoint a:1 is unhealthy | pyservectl why a:1",
		},
	} {
		var m Monitor
		s := State{
			Now:      time.Unix(1e9, 0),
			Backends: append(backendFor("a:1", "unhealthy", "x"), backendFor("b:1", "healthy", "x")...),
		}
		m.Update(&s)

		s.Now = s.Now.Add(delay)
		s.Traffic = &operatorv1.GetTrafficResponse{
			Seconds: 10, Routes: map[string]*operatorv1.Rates{"x": {Requests: 100, Errors: 100}},
		}
		wantIncidents(t, m.Update(&s), want...)
	}
}

func TestIncidentDoesNotSuggestARollbackThatTheWatchRefused(t *testing.T) {
	s := newSimulation(t)
	s.edit(&resourcev1.Route{}, poolOf("a"))
	s.run(200)
	s.edit(&resourcev1.Route{}, poolOf("b"))
	s.crash()
	s.Watches = []*operatorv1.RolloutStatus{{Revision: 3, State: "regressed", Reason: "a:1 has stopped"}}
	s.run(1)
	wantIncidents(t, s.findings, "Endpoint b:1 is unhealthy | Route shop has no healthy backend | "+
		"Revision 3 is worse than before, but was not rolled back: a:1 has stopped; "+
		"apply a fixed config, or keep this one with pyservectl rollout promote | "+
		"it began after revision 3, which changed backends | pyservectl why shop")
	s.wantUndo(3, "")
}

func TestNoRollbackIsSuggestedDuringOtherWaves(t *testing.T) {
	s := newSimulation(t)
	s.edit(&resourcev1.Route{}, poolOf("a"))
	s.run(200)
	s.edit(&resourcev1.Route{}, poolOf("b"))
	s.crash()
	s.run(1)
	s.wantUndo(3, "pyservectl rollback 2")

	s.Rollout = &operatorv1.RolloutStatus{Revision: 4, State: "running", Wave: 1}
	s.run(1)
	s.wantUndo(3, "")
}

func TestOutdatedNodeHasNoCommand(t *testing.T) {
	s := newSimulation(t)
	s.Missed = map[string]string{"n2": "a deploy"}
	s.run(10)
	wantIncidents(t, s.findings, "Node n2 has missed a deploy | ")
}

func TestFailuresOfAWithdrawnDeployAreInThePast(t *testing.T) {
	const failing = "50% of requests to shop are failing | The deploy of b:1 to shop was rolled back | pyservectl why shop"
	for name, tt := range map[string]struct {
		age       time.Duration
		oldErrors float32
		want      string
	}{
		"just withdrawn": {
			3 * time.Second, 0,
			"The deploy of b:1 to shop was rolled back | Requests to shop failed until the deploy was rolled back | ",
		},
		"the old members fail too":      {3 * time.Second, 5, failing},
		"the old members fail twice":    {3 * time.Second, 0.2, failing},
		"failures after the withdrawal": {25 * time.Second, 0, failing},
	} {
		t.Run(name, func(t *testing.T) {
			now := time.Unix(1e9, 0)
			rows := backendFor("service:shop", "healthy", "shop")
			rows[0].Endpoints = []*operatorv1.EndpointSummary{{Address: "a:2", State: "healthy"}}
			rates := &operatorv1.Rates{Requests: 20, Errors: 10}
			findings := new(Monitor).Update(&State{
				Now: now, Backends: rows,
				Deploys: []*Deploy{{
					Service: "shop", Old: []string{"a:1", "a:2"}, New: []string{"b:1"},
					Ended: now.Add(-tt.age), WithdrawnFor: "errors",
				}},
				Traffic: &operatorv1.GetTrafficResponse{
					Seconds: 10, Routes: map[string]*operatorv1.Rates{"shop": rates},
					Backends:  map[string]*operatorv1.Rates{"service:shop": rates},
					Endpoints: map[string]*operatorv1.Rates{"a:1": {Requests: 10, Errors: tt.oldErrors}},
				},
			})
			wantIncidents(t, findings, tt.want)
		})
	}
}

func TestNodeThatFailsOpenIsNotBehindDuringWaves(t *testing.T) {
	var m Monitor
	s := State{
		Now: time.Unix(1e9, 0),
		Status: &operatorv1.GetStatusResponse{Revision: 1, Nodes: []*operatorv1.NodeStatus{
			{Name: "n1", State: "ready", Gossip: "alive", Revision: 1, Note: "too few healthy backends"},
		}},
		FailingOpen: map[string]bool{"n1": true},
		Rollout:     &operatorv1.RolloutStatus{Revision: 2, State: "running", Wave: 1},
	}
	m.Update(&s)

	s.Now = s.Now.Add(updateDelay)
	wantIncidents(t, m.Update(&s), "Revision 2 is rolling out | ")
}
