package control

import (
	"context"
	"errors"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/replication"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// replayed returns the replay in the events of a plan, or nil.
func replayed(t *testing.T, c *Control, d Document) (found *operatorv1.ReplayResult) {
	t.Helper()
	result, err := c.Rollouts.Apply(t.Context(), "admin", d, &operatorv1.ApplyOptions{DryRun: true, Replay: true},
		func(e *operatorv1.ApplyEvent) {
			if e.GetReplay() != nil {
				found = e.GetReplay()
			}
		})
	if err != nil {
		t.Fatal(err)
	}
	checkOutcome(t, result, dryRun, 1, "")
	return found
}

func TestPlanSumsNodeReports(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		responding := func(count uint64) func(*fleetv1.NodeCommand) *fleetv1.NodeResult {
			return func(m *fleetv1.NodeCommand) *fleetv1.NodeResult {
				if m.GetReplay().GetRevision() != 2 {
					return &fleetv1.NodeResult{Reason: "another command"}
				}
				return &fleetv1.NodeResult{Replay: &fleetv1.Replay{
					Sampled: 10 * count, Weight: 100 * count, Span: durationpb.New(time.Duration(count) * time.Minute),
					Undecided: count, UndecidedWeight: count,
					Moved: []*fleetv1.MovedRequests{
						{Method: "GET", Path: "/a", Count: count, Weight: 2 * count},
						{Method: "GET", Path: "/b", Count: 1, Weight: 100},
					},
					Rest: &fleetv1.MovedRequests{Count: count, Weight: count},
				}}
			}
		}
		old := func(*fleetv1.NodeCommand) *fleetv1.NodeResult { return &fleetv1.NodeResult{Reason: "no route matches"} }
		nodes := []*fleettest.Node{
			{Name: "n1", HandleCommand: responding(1)}, {Name: "n2", HandleCommand: responding(2)}, {Name: "n3", HandleCommand: old},
		}
		join(t, c, nodes...)
		mustApply(t, c, document(1))
		got := replayed(t, c, document(2))
		want := &operatorv1.ReplayResult{
			Sum: &fleetv1.Replay{
				Sampled: 30, Weight: 300, Span: durationpb.New(2 * time.Minute), Undecided: 3, UndecidedWeight: 3,
				Moved: []*fleetv1.MovedRequests{
					{Method: "GET", Path: "/b", Count: 2, Weight: 200}, {Method: "GET", Path: "/a", Count: 3, Weight: 6},
				},
				Rest: &fleetv1.MovedRequests{Count: 3, Weight: 3},
			},
			Nodes: []*operatorv1.NodeReplay{
				{Name: "n1", Sampled: 10}, {Name: "n2", Sampled: 20}, {Name: "n3", Failure: "node is too old to sample requests"},
			},
		}
		if !proto.Equal(got, want) {
			t.Errorf("got  %v\nwant %v", got, want)
		}
		awaitNothingPrepared(t, nodes...)
		checkRevision(t, c, 1, nodes...)
	})
}

// startPlan starts a plan and returns once the node is comparing requests. The node resumes when the test
// calls finish.
func startPlan(t *testing.T, ctx context.Context, c *Control) (n *fleettest.Node, planned <-chan error, finish func()) {
	t.Helper()
	comparing, finished := make(chan struct{}), make(chan struct{})
	n = &fleettest.Node{Name: "n1", HandleCommand: func(*fleetv1.NodeCommand) *fleetv1.NodeResult {
		close(comparing)
		<-finished
		return &fleetv1.NodeResult{Replay: &fleetv1.Replay{}}
	}}
	join(t, c, n)
	mustApply(t, c, document(1))
	ended := make(chan error, 1)
	go func() {
		_, err := c.Rollouts.Apply(ctx, "admin", document(2), &operatorv1.ApplyOptions{DryRun: true, Replay: true},
			func(*operatorv1.ApplyEvent) {})
		ended <- err
	}()
	<-comparing
	return n, ended, func() { close(finished) }
}

func TestApplyEndsAPlan(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		n, planned, finish := startPlan(t, t.Context(), c)
		applied := make(chan *operatorv1.ApplyResult, 1)
		go func() {
			result, err := c.Rollouts.Apply(t.Context(), "admin", document(3), nil, func(*operatorv1.ApplyEvent) {})
			if err != nil {
				t.Error(err)
			}
			applied <- result
		}()
		if err := <-planned; !errors.Is(err, replication.ErrInterrupted) { // even though the node is still comparing
			t.Errorf("the plan ended with %v", err)
		}
		finish()
		checkOutcome(t, <-applied, appliedOutcome, 2, "")
		checkRevision(t, c, 2, n)
	})
}

func TestNothingStaysPreparedIfThePlanIsInterrupted(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		ctx, interrupt := context.WithCancel(t.Context())
		n, planned, finish := startPlan(t, ctx, c)
		interrupt()
		if err := <-planned; !errors.Is(err, context.Canceled) {
			t.Errorf("the plan ended with %v", err)
		}
		finish()
		awaitNothingPrepared(t, n)
	})
}
