package report

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func replayEvent(sum *fleetv1.Replay, nodes ...*operatorv1.NodeReplay) *operatorv1.ApplyEvent {
	return &operatorv1.ApplyEvent{Event: &operatorv1.ApplyEvent_Replay{Replay: &operatorv1.ReplayResult{Sum: sum, Nodes: nodes}}}
}

// planOf returns the output for the events of a plan, and whether the exit code is 1.
func planOf(
	t *testing.T, f output.Format, outcome operatorv1.ApplyOutcome, reason string, events ...*operatorv1.ApplyEvent,
) (out, errs string, no bool) {
	t.Helper()
	var stdout, stderr bytes.Buffer
	v := NewPlanView(newApplyView(&stdout, &stderr, "config.yaml", f.Structured()))
	v.changes.all = f.Wide()
	for _, e := range events {
		v.handle(e)
	}
	err := showPlan(f, v, &operatorv1.ApplyResult{Outcome: outcome, Revision: 4, Reason: reason})
	if err != nil && !errors.Is(err, ErrNegative) {
		t.Fatal(err)
	}
	return stdout.String(), stderr.String(), err != nil
}

// busyHour returns a one-hour sample in which each request represents ten.
func busyHour() *fleetv1.Replay {
	return &fleetv1.Replay{
		Sampled: 48210, Weight: 482100, Span: durationpb.New(time.Hour), Undecided: 12, UndecidedWeight: 120,
		Moved: []*fleetv1.MovedRequests{
			{Method: "GET", Path: "/api/v2/users/*", From: "/api", To: "/api/v2", Effect: 1, Count: 200, Weight: 2000},
			{Method: "POST", Host: "*.example.com", Path: "/api/v2/orders", From: "/api", To: "/api/v2",
				Effect: 1, Count: 9, Weight: 90},
			{Method: "GET", Path: "/health", From: "/", Effect: 3, Count: 2, Weight: 20},
		},
	}
}

func TestPlanOutput(t *testing.T) {
	const dryRun, refusedOutcome, unchanged = 5, 3, 2
	ready := nodeEvent("n1", prepared, "")
	for name, tt := range map[string]struct {
		outcome   operatorv1.ApplyOutcome
		reason    string
		events    []*operatorv1.ApplyEvent
		out, errs string
		no        bool
	}{
		"moved requests": {dryRun, "",
			[]*operatorv1.ApplyEvent{ready, replayEvent(busyHour(), &operatorv1.NodeReplay{Name: "n1"})}, `config accepted by 1 node
of 48,210 sampled requests from the last hour 211 would be routed differently, 0.44 % of the traffic:
      209 from /api to /api/v2: GET /api/v2/users/*, POST *.example.com/api/v2/orders
        2 would get 404: GET /health
12 cannot be evaluated, 0.025 % of the traffic: routing depends on credentials, addresses or values that are not sampled
`, "", true},
		"nothing moves": {dryRun, "", []*operatorv1.ApplyEvent{ready, nodeEvent("n2", away, "its connection ended"),
			replayEvent(&fleetv1.Replay{Sampled: 7, Weight: 7, Span: durationpb.New(90 * time.Second)},
				&operatorv1.NodeReplay{Name: "n1", Failure: "its version does not sample requests"})},
			`config accepted by 1 node
node n2: away: its connection ended
requests to node n1 are not included: its version does not sample requests
of 7 sampled requests from the last 2 minutes none would be routed differently
`, "", true},
		"no requests": {dryRun, "", []*operatorv1.ApplyEvent{
			ready, replayEvent(&fleetv1.Replay{}, &operatorv1.NodeReplay{Name: "n1", Off: true}),
		},
			"config accepted by 1 node\nrequests to node n1 are not included: sampling is disabled (request_sample: " +
				"false)\nno recent requests to compare\n", "", true},
		"older control": {
			dryRun, "", []*operatorv1.ApplyEvent{ready}, "config accepted by 1 node\n",
			"recent requests were not compared: the control node runs an older version\n", true,
		},
		"refused": {refusedOutcome, "node n1 refuses it: port in use",
			[]*operatorv1.ApplyEvent{nodeEvent("n1", refused, "port in use")}, "",
			"an apply would be rejected: node n1 refuses it: port in use\n", true},
		"unchanged": {unchanged, "", nil, "no difference from revision 4\n", "", false},
	} {
		t.Run(name, func(t *testing.T) {
			out, errs, no := planOf(t, "table", tt.outcome, tt.reason, tt.events...)
			if out != tt.out || errs != tt.errs || no != tt.no {
				t.Errorf("printed\n%s\nand\n%s\nexit code 1: %v", out, errs, no)
			}
		})
	}
}

func TestPlanListsTheLargestMovesFirst(t *testing.T) {
	sum := &fleetv1.Replay{Sampled: 1000, Weight: 1000, Rest: &fleetv1.MovedRequests{Count: 5, Weight: 5}}
	for i := range 12 {
		sum.Moved = append(sum.Moved, &fleetv1.MovedRequests{
			Method: "GET", Path: "/x", From: "/", To: strings.Repeat("a", i+1), Effect: 1, Count: uint64(i + 1),
			Weight: uint64(i + 1),
		})
	}
	out, _, _ := planOf(t, "table", 5, "", replayEvent(sum))
	if !strings.Contains(out, " 83 would be routed differently, 8 % ") ||
		!strings.Contains(out, "       12 from / to aaaaaaaaaaaa: GET /x\n       11 ") ||
		!strings.Contains(out, "        8 others; use -o wide to list more\n") {
		t.Errorf("printed\n%s", out)
	}
	if out, _, _ = planOf(t, "wide", 5, "", replayEvent(sum)); strings.Count(out, " from / to ") != 12 ||
		!strings.Contains(out, "        5 others\n") {
		t.Errorf("-o wide printed\n%s", out)
	}
}

// A plan of thousands of changes fits on a screen.
func TestLargePlanIsSummarized(t *testing.T) {
	sum := &fleetv1.Replay{
		Sampled: 10000, Weight: 10000, Moved: []*fleetv1.MovedRequests{
			{Method: "GET", Path: "/gone/*", From: "/gone", Effect: 3, Count: 700, Weight: 700},
		},
	}
	var events []*operatorv1.ApplyEvent
	for i := range 500 {
		route := fmt.Sprintf("/r%d", i)
		events = append(events, &operatorv1.ApplyEvent{
			Event: &operatorv1.ApplyEvent_Change{Change: &operatorv1.Change{Action: 2, Kind: "route", Name: route}},
		})
		sum.Moved = append(sum.Moved, &fleetv1.MovedRequests{
			Method: "GET", Path: route, From: route, To: route, Effect: 2, Count: 1, Weight: 1,
		})
	}
	events = append(events, nodeEvent("n1", prepared, ""), replayEvent(sum))
	const want = `~ route /r0 changed
~ route /r1 changed
~ route /r2 changed
not shown: 497 routes changed; use -o wide to list all
config accepted by 1 node
of 10,000 sampled requests from the last minute 1,200 would be routed differently, 12 % of the traffic:
      700 would get 404: GET /gone/*
      500 to other backends: GET /r0, GET /r1, GET /r2, …
`
	if out, _, _ := planOf(t, "table", 5, "", events...); out != want {
		t.Errorf("printed\n%s", out)
	}
	if out, _, _ := planOf(t, "wide", 5, "", events...); strings.Count(out, " changed\n") != 500 ||
		strings.Count(out, " to other backends of /r") != 500 {
		t.Errorf("-o wide printed\n%s", out)
	}
}

func TestPlanAsJSON(t *testing.T) {
	out, _, no := planOf(t, "json", 5, "", nodeEvent("n1", prepared, ""), replayEvent(busyHour(),
		&operatorv1.NodeReplay{Name: "n1", Sampled: 48210}))
	var got struct {
		Changes   []any
		Sampled   uint64
		Requests  uint64
		Undecided uint64
		Nodes     []struct {
			Name, Phase string
			Sampled     uint64
		}
		Moved []struct {
			Method, Host, Path, From, To, Effect string
			Count                                uint64
			Share                                float64
		}
	}
	if err := json.Unmarshal([]byte(out), &got); err != nil {
		t.Fatal(err)
	}
	if !no || got.Changes == nil || got.Sampled != 48210 || got.Requests != 482100 || got.Undecided != 12 ||
		len(got.Nodes) != 1 || got.Nodes[0].Sampled != 48210 || got.Nodes[0].Name != "n1" || len(got.Moved) != 3 {
		t.Fatalf("printed\n%s", out)
	}
	if m := got.Moved[2]; m.Method != "GET" || m.Path != "/health" || m.From != "/" || m.To != "" ||
		m.Effect != "unrouted" || m.Count != 2 || m.Share != 20.0/482100 {
		t.Errorf("the last entry is %+v", m)
	}
}
