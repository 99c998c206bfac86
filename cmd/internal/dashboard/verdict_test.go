package dashboard

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/control/problems"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func failedRequest(route, reason string) proto.Message {
	return &operatorv1.ListFailuresResponse{Failed: []*operatorv1.ListedFailure{
		{Request: &fleetv1.FailedRequest{Route: route, Sentence: reason}},
	}}
}

func routeTraffic(requests, errors float32) proto.Message {
	r := &operatorv1.Rates{Requests: requests, Errors: errors}
	return &operatorv1.GetTrafficResponse{Total: r, Routes: map[string]*operatorv1.Rates{"/api": r}}
}

func backends(rows ...*operatorv1.BackendSummary) proto.Message {
	for _, b := range rows {
		b.Route, b.Weight = "/api", 1
	}
	return &operatorv1.ListBackendsResponse{Backends: rows}
}

// TestVerdict adds one condition at a time to a healthy cluster, whose control node computes no problems itself.
func TestVerdict(t *testing.T) {
	type messages = []proto.Message
	type backend = operatorv1.BackendSummary
	for _, tt := range []struct {
		name string
		add  messages
		want string // level, headline, link, number of problems, health of /api
	}{
		{"healthy", nil, "ok No problems detected"},
		{"a single error", messages{routeTraffic(5, 0.1)}, "ok No problems detected"},
		{"a tiny share of errors", messages{routeTraffic(1000, 1)}, "ok No problems detected"},
		{"some errors", messages{routeTraffic(100, 2)}, "warn 2% of requests to /api are failing route?name=%2Fapi 1 failing"},
		{"many errors", messages{routeTraffic(56, 17)}, "bad 30% of requests to /api are failing route?name=%2Fapi 1 failing"},
		{
			"errors of unlisted routes",
			messages{&operatorv1.GetTrafficResponse{Total: &operatorv1.Rates{Requests: 10, Errors: 5}}},
			"bad 50% of all requests are failing routes 1 ",
		},
		{
			"one backend down",
			messages{backends(&backend{Address: "a:1", State: "healthy"}, &backend{Address: "b:1", State: "unhealthy"})},
			"warn Endpoint b:1 is unhealthy backend?address=b%3A1 1 degraded",
		},
		{
			"one endpoint down",
			messages{backends(&backend{Address: "a:1", State: "healthy", Endpoints: []*operatorv1.EndpointSummary{
				{Address: "192.0.2.1:1", State: "healthy"}, {Address: "192.0.2.2:1", State: "ejected"},
			}})},
			"warn Endpoint 192.0.2.2:1 of a:1 is ejected backend?address=a%3A1 1 degraded",
		},
		{
			"down on one node", messages{backends(
				&backend{Address: "a:1", State: "healthy"},
				&backend{Address: "b:1", State: "healthy", Nodes: map[string]string{"n1": "unhealthy: timeout", "n2": "healthy"}},
			)},
			"warn Endpoint b:1 is down on n1 backend?address=b%3A1 1 degraded",
		},
		{
			"a route down explains its errors",
			messages{routeTraffic(9, 9), backends(&backend{Address: "a:1", State: "unhealthy"})},
			"bad Route /api has no healthy backend route?name=%2Fapi 2 down",
		},
		{
			"failures hidden by retries", messages{
				backends(&backend{Address: "a:1", State: "unknown"}),
				&operatorv1.GetTrafficResponse{Backends: map[string]*operatorv1.Rates{"a:1": {Requests: 0.1, Errors: 0.1}}},
			},
			"warn 100% of attempts to a:1 are failing backend?address=a%3A1 1 degraded",
		},
		{
			"a disconnected node",
			messages{&operatorv1.GetStatusResponse{Nodes: []*operatorv1.NodeStatus{{Name: "n2", State: "disconnected"}}}},
			"warn Node n2 is disconnected node?name=n2 1 ",
		},
		{
			"a rollback",
			messages{&operatorv1.GetRolloutResponse{Rollout: &operatorv1.RolloutStatus{Revision: 2, State: "rolled_back"}}},
			"warn Revision 2 was rolled back revisions 1 ",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := &fakeControl{older: true, responses: append(messages{
				&operatorv1.GetStatusResponse{Revision: 1, Nodes: []*operatorv1.NodeStatus{{Name: "n1", State: "ready"}}},
				&operatorv1.ListControlsResponse{Controls: []*operatorv1.ControlSummary{{Role: "leader", Reachable: true}}},
				&operatorv1.GetTrafficResponse{Seconds: 10, Total: &operatorv1.Rates{}},
			}, tt.add...)}
			inBubble(t, f, false, func(t *testing.T, d *Dashboard) {
				d.hub.touch()
				time.Sleep(time.Second)
				var v verdict
				if err := json.Unmarshal(request(d, "GET", "/api/verdict").Body.Bytes(), &v); err != nil {
					t.Fatal(err)
				}
				got := fmt.Sprint(v.Level, " ", v.Headline)
				if len(v.Problems) > 0 {
					got += fmt.Sprintf(" %s %d %s", v.Problems[0].Link, len(v.Problems), v.Routes["/api"].Label)
				}
				if got != tt.want {
					t.Errorf("got  %q\nwant %q\n%+v", got, tt.want, v.Problems)
				}
			})
		})
	}
}

func TestVerdictHasOneIncidentPerCause(t *testing.T) {
	list := problems.List([]*operatorv1.Finding{
		{Kind: "route_down", Severity: "critical", Subject: "shop", Routes: []string{"shop"}, Title: "down"},
		{Kind: "endpoint", Severity: "warning", Subject: "a:1", Routes: []string{"shop"}, Title: "dead"},
		{Kind: "deploy", Severity: "info", Subject: "blog", State: "canary", Title: "deploying"},
	}, 20)
	v := verdictOf(&cluster{problems: list, results: map[string]error{"events": errors.New("failed")}})

	var got []string
	for _, i := range v.Incidents {
		got = append(got, fmt.Sprint(i.Level, " ", i.Title, " ", i.Effects, " ", i.Link, " ", i.Phase))
	}
	want := []string{
		"bad dead [down] route?name=shop ", "warn Cannot load events [] events ", "info deploying [] revisions canary",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got  %q\nwant %q", got, want)
	}
	if len(v.Problems) != 4 {
		t.Errorf("problems = %v, want all four", v.Problems)
	}
}

func TestVerdictPresentsFindings(t *testing.T) {
	v := verdictOf(&cluster{problems: &operatorv1.ListProblemsResponse{Findings: []*operatorv1.Finding{
		{Kind: "unmatched_requests", Severity: "critical", Title: "87% of requests match no route", Routes: []string{"shop"}},
		{
			Kind: "backend_errors", Severity: "warning", Notice: true, Subject: "192.0.2.1:1", Backend: "a:1",
			State: "100% errors", Routes: []string{"api"},
		},
		{Kind: "from_a_later_version", Severity: "new", Title: "Unknown"},
	}}})
	got := fmt.Sprint(v.Level, " ", v.Headline, v.Routes, v.Backends, v.Endpoints, v.Problems[2])
	want := "bad 87% of requests match no routemap[api:{warn degraded} shop:{bad unmatched}] map[a:1:{warn degraded}] " +
		"map[192.0.2.1:1:{warn 100% errors}] {warn from_a_later_version Unknown  events}"
	if got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestRecoveredRouteIsNotLabeledAsFailing(t *testing.T) {
	v := &verdict{Routes: map[string]health{}}
	f := &problems.Finding{Kind: problems.RouteFailing, Routes: []string{"shop"}, State: problems.StateRecovered}
	v.addFinding(f, &cluster{})
	if len(v.Routes) > 0 {
		t.Errorf("labels = %v, want none", v.Routes)
	}
}
