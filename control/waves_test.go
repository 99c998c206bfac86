package control

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/apply/waves"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/judge"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

var inWaves = &operatorv1.ApplyOptions{Strategy: operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_WAVES}

// judged returns options that force all comparisons to the given verdict. While the verdict is NotWorse, all
// nodes are connected and the wave's nodes serve its revision, each comparison advances the clock by ten
// seconds. Otherwise time is real, so no rollout limit expires.
func judged(o Options, verdict *atomic.Pointer[judge.Result]) Options {
	o.prepareWaves = func(c *Control, w *waves.Options) {
		var skipped atomic.Int64
		w.Interval = 5 * time.Millisecond
		w.Now = func() time.Time { return time.Now().Add(time.Duration(skipped.Load())) }
		w.Samples = func(context.Context, []string) map[string]*fleetv1.Sample { return nil }
		w.NewComparison = func() func([]judge.Sample) judge.Result {
			return func([]judge.Sample) judge.Result {
				result := *verdict.Load()
				if result.Verdict == judge.NotWorse && waveIsServed(c) && len(c.presence.DisconnectedNodes()) == 0 {
					skipped.Add(int64(10 * time.Second))
				}
				return result
			}
		}
	}
	return o
}

// waveIsServed reports whether no node of the current wave is still switching to its revision.
func waveIsServed(c *Control) bool {
	r := c.Waves.Latest()
	return !slices.ContainsFunc(c.fleet.Nodes(), func(n fleet.Node) bool {
		excluded := !n.Connected || n.Rejected || n.Status.GetDraining() || n.Status.GetStopping()
		return waves.GetsNewRevision(r, n.Name) && !excluded && !n.Serves(r.GetRevision().GetRelease())
	})
}

func verdictOf(v judge.Verdict, reason string) *atomic.Pointer[judge.Result] {
	out := &atomic.Pointer[judge.Result]{}
	out.Store(&judge.Result{Verdict: v, Reason: reason})
	return out
}

// fourNodes starts a control node with four nodes that serve revision 1.
func fourNodes(t *testing.T, dir string, verdict *atomic.Pointer[judge.Result]) (*Control, []*fleettest.Node) {
	t.Helper()
	c := start(t, judged(optionsFor(dir), verdict))
	nodes := []*fleettest.Node{{Name: "n1"}, {Name: "n2"}, {Name: "n3"}, {Name: "n4"}}
	join(t, c, nodes...)
	mustApply(t, c, document(1))
	return c, nodes
}

func withNew(nodes []*fleettest.Node, revision uint64) (with, others []*fleettest.Node) {
	for _, n := range nodes {
		if n.Applied().GetRevision() == revision {
			with = append(with, n)
		} else {
			others = append(others, n)
		}
	}
	return with, others
}

// begin starts a rollout of revision 2 and waits until the first wave's node serves it.
func begin(t *testing.T, c *Control, nodes []*fleettest.Node) (first *fleettest.Node, others []*fleettest.Node) {
	t.Helper()
	o := &operatorv1.ApplyOptions{Strategy: inWaves.GetStrategy(), Detach: true}
	result, _ := applyConfig(t, c, document(1, 2), o)
	checkOutcome(t, result, detached, 1, "")
	var with []*fleettest.Node
	testenv.Eventually(t, "one node serves revision 2", func() bool { with, others = withNew(nodes, 2); return len(with) == 1 })
	return with[0], others
}

// awaitReturn waits until all nodes serve revision 1 in an epoch later than the rollout's.
func awaitReturn(t *testing.T, c *Control, nodes ...*fleettest.Node) {
	t.Helper()
	epoch := c.Waves.Latest().GetRevision().GetRelease().GetEpoch()
	for _, n := range nodes {
		testenv.Eventually(t, n.Name+" returns", func() bool { return n.Applied().GetRevision() == 1 && n.Applied().GetEpoch() > epoch })
	}
	awaitConverged(t, c)
	if active := c.store.Active().Number; active != 1 {
		t.Errorf("revision %d is active", active)
	}
}

func eventsOf(c *Control, kind journal.Kind) (messages []string) {
	events, _ := c.Journal.Recent(0)
	for _, e := range events {
		if e.Kind == kind {
			messages = append(messages, e.Message)
		}
	}
	return messages
}

func TestWavesReachEveryNode(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c, nodes := fourNodes(t, t.TempDir(), verdictOf(judge.NotWorse, ""))
		result, s := applyConfig(t, c, document(1, 2), inWaves)
		checkOutcome(t, result, appliedOutcome, 2, "")
		checkRevision(t, c, 2, nodes...)
		if got := eventsOf(c, journal.RolloutWave); !slices.Equal(got, []string{
			"wave 1 of 3: updating 1 of 4 nodes", "wave 2 of 3: updating 2 of 4 nodes",
		}) {
			t.Errorf("the events are %q", got)
		}
		if restored := eventsOf(c, journal.RevisionRestored); len(restored) > 0 {
			t.Errorf("the rollout looks like a restore: %q", restored)
		}
		if got := s.of("n1"); got[len(got)-1] != "committed" {
			t.Errorf("the events of n1 are %q", got)
		}
		if status := c.Waves.Status(); status.GetState() != "done" || status.GetNew() != 4 || !c.Status.Nodes().GetConverged() {
			t.Errorf("the rollout is %v", status)
		}
		mustApply(t, c, document(3)) // all at once
	})
}

func TestNodesRollBackAWorseRevision(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		verdict := verdictOf(judge.Inconclusive, "")
		c, nodes := fourNodes(t, t.TempDir(), verdict)
		first, others := begin(t, c, nodes)
		status := c.Status.Nodes()
		if status.GetConverged() || !strings.Contains(strings.Join(status.GetNotes(), " "), "revision 2 is being rolled out in waves") {
			t.Errorf("the status during the rollout is %v", status)
		}
		if got := metricsOf(t, c); got["rollout running"] != 1 || got["rollout rolled_back"] != 0 || got["rollout_wave"] != 1 {
			t.Errorf("the metrics during the rollout are %v", got)
		}
		for _, other := range []Document{document(3), document(1, 2), document(1)} {
			result, _ := applyConfig(t, c, other, nil)
			checkOutcome(t, result, refused, 1, "revision 2 is being rolled out in waves")
		}
		if _, still := withNew(nodes, 2); !slices.Equal(still, others) {
			t.Errorf("%d nodes have the old revision", len(still))
		}
		verdict.Store(&judge.Result{Verdict: judge.Worse, Reason: "route /p2: 100% failed"})
		awaitReturn(t, c, append(others, first)...)
		if status := c.Waves.Status(); status.GetState() != "rolled_back" || status.GetReason() != "route /p2: 100% failed" {
			t.Errorf("the rollout is %v", status)
		}
		if got := metricsOf(t, c); got["rollout running"] != 0 || got["rollout rolled_back"] != 1 || got["rollout_wave"] != 0 {
			t.Errorf("the metrics after the rollout are %v", got)
		}
		_, entries := c.Audit.Entries()
		last := entries[len(entries)-1]
		if what := "revision 2, wave 1: nodes return to revision 1: route /p2: 100% failed"; last.Role != "control" ||
			last.Method != "EndRollout" || last.What != what || last.Outcome != audit.Done {
			t.Errorf("the audit trail ends with %+v", last)
		}
		verdict.Store(&judge.Result{Verdict: judge.NotWorse})
		mustApply(t, c, document(3))
		checkRevision(t, c, 3, nodes...)
	})
}

func TestApplyInWavesReportsWhyItEnded(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c, _ := fourNodes(t, t.TempDir(), verdictOf(judge.Worse, "route /p2: 100% failed"))
		result, _ := applyConfig(t, c, document(1, 2), inWaves)
		checkOutcome(t, result, refused, 1, "route /p2: 100% failed")
	})
}

func TestNodesAreComparedAsSoonAsOneHasTheRevision(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		o := judged(optionsFor(t.TempDir()), verdictOf(judge.Inconclusive, ""))
		prepare := o.prepareWaves
		o.prepareWaves = func(c *Control, w *waves.Options) {
			prepare(c, w)
			w.Interval = time.Hour
			w.NewComparison = func() func([]judge.Sample) judge.Result {
				looks := 0
				return func([]judge.Sample) judge.Result {
					if looks++; looks == 1 { // before a node has the revision
						return judge.Result{}
					}
					return judge.Result{Verdict: judge.Worse, Reason: "route /p2: 100% failed"}
				}
			}
		}
		c := start(t, o)
		nodes := []*fleettest.Node{{Name: "n1"}, {Name: "n2"}}
		join(t, c, nodes...)
		mustApply(t, c, document(1))
		result, _ := applyConfig(t, c, document(1, 2), inWaves)
		checkOutcome(t, result, refused, 1, "route /p2: 100% failed")
	})
}

func TestNodeThatCrashesEndsTheRollout(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c, nodes := fourNodes(t, t.TempDir(), verdictOf(judge.Inconclusive, ""))
		first, others := begin(t, c, nodes)
		if err := first.Close(); err == nil {
			t.Error("the connection did not break")
		}
		first.BootID = "another process"
		first.Connect(serving(c, registeredPeer(t, c, first.Name)))
		awaitReturn(t, c, append(others, first)...)
		if reason := c.Waves.Status().GetReason(); !strings.Contains(reason, "node "+first.Name+" crashed") &&
			!strings.Contains(reason, "may have crashed") {
			t.Errorf("the reason is %q", reason)
		}
	})
}

func TestRollbackEndsARolloutInWaves(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c, nodes := fourNodes(t, t.TempDir(), verdictOf(judge.Inconclusive, ""))
		begin(t, c, nodes)
		var s story
		result, err := c.Rollouts.Rollback(t.Context(), "admin", 0, nil, s.emit)
		if err != nil {
			t.Fatal(err)
		}
		checkOutcome(t, result, appliedOutcome, 1, "")
		awaitReturn(t, c, nodes...)
		if _, err := c.Waves.Change(t.Context(), operatorv1.RolloutAction_ROLLOUT_ACTION_ABORT); !errors.Is(err, waves.ErrNoRollout) ||
			!strings.Contains(err.Error(), "pyservectl rollout status") {
			t.Errorf("aborting a rollout that has ended: %v", err)
		}
	})
}

func TestPausedRolloutContinuesAfterARestart(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		dir, verdict := t.TempDir(), verdictOf(judge.Inconclusive, "")
		c, err := New(judged(optionsFor(dir), verdict))
		if err != nil {
			t.Fatal(err)
		}
		if err := c.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
		nodes := []*fleettest.Node{{Name: "n1"}, {Name: "n2"}, {Name: "n3"}}
		for _, n := range nodes {
			n.Connect(serving(c, enrol(t, c, n.Name)))
		}
		testenv.Eventually(t, "all are connected", func() bool { return len(c.presence.DisconnectedNodes()) == 0 })
		mustApply(t, c, document(1))
		first, others := begin(t, c, nodes)
		if status, err := c.Waves.Change(t.Context(), operatorv1.RolloutAction_ROLLOUT_ACTION_PAUSE); err != nil ||
			status.GetState() != "paused" {
			t.Fatalf("%v, %v", status, err)
		}
		if err := c.Stop(); err != nil {
			t.Fatal(err)
		}
		for _, n := range nodes {
			n.Wait()
		}
		c = start(t, judged(optionsFor(dir), verdict))
		for _, n := range nodes {
			connect(t, c, registeredPeer(t, c, n.Name), n)
		}
		if with, _ := withNew(nodes, 2); len(with) != 1 || with[0] != first {
			t.Errorf("%d nodes have revision 2 after the restart", len(with))
		}
		late := &fleettest.Node{Name: "late"}
		join(t, c, late)
		testenv.Eventually(t, "a new node gets the revision of most", func() bool { return late.Applied().GetRevision() == 1 })
		if status, err := c.Waves.Change(t.Context(), operatorv1.RolloutAction_ROLLOUT_ACTION_PROMOTE); err != nil ||
			status.GetReason() != "promoted by a user" {
			t.Fatalf("%v, %v", status, err)
		}
		for _, n := range append(others, first, late) {
			testenv.Eventually(t, n.Name+" has revision 2", func() bool { return n.Applied().GetRevision() == 2 })
		}
		testenv.Eventually(t, "converged", func() bool { return c.Status.Nodes().GetConverged() })
	})
}

func TestServerRolloutOfTheActiveOrTheNextConfiguration(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c, _ := fourNodes(t, t.TempDir(), verdictOf(judge.NotWorse, ""))
		section := func(strategy string) Document {
			d := document(len(strategy), 9)
			d.Data = []byte(strings.Replace(string(d.Data), "server:\n", fmt.Sprintf("server:\n  rollout: {strategy: %s}\n", strategy), 1))
			return d
		}
		for i, step := range []struct {
			next  Document
			waves int
		}{{section("all"), 0}, {section("waves"), 2}, {document(7), 4}, {document(8), 4}} {
			result, _ := applyConfig(t, c, step.next, &operatorv1.ApplyOptions{Strategy: operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_CLUSTER})
			checkOutcome(t, result, appliedOutcome, uint64(i+2), "")
			if got := len(eventsOf(c, journal.RolloutWave)); got != step.waves {
				t.Errorf("step %d: %d waves so far, want %d", i, got, step.waves)
			}
		}
	})
}

func TestStatusDoesNotWaitForAWrite(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var block atomic.Bool
		blocked, resume := make(chan struct{}), make(chan struct{})
		o := judged(optionsFor(t.TempDir()), verdictOf(judge.Inconclusive, ""))
		prepare := o.prepareWaves
		o.prepareWaves = func(c *Control, w *waves.Options) {
			prepare(c, w)
			// A comparison holds the runner's lock, as a write without a quorum does.
			w.NewComparison = func() func([]judge.Sample) judge.Result {
				return func([]judge.Sample) judge.Result {
					if block.CompareAndSwap(true, false) {
						close(blocked)
						<-resume
					}
					return judge.Result{}
				}
			}
		}
		c := start(t, o)
		nodes := []*fleettest.Node{{Name: "n1"}, {Name: "n2"}}
		join(t, c, nodes...)
		mustApply(t, c, document(1))
		begin(t, c, nodes)
		testenv.Eventually(t, "the status has a reason", func() bool { return c.Waves.Status().GetReason() != "" })
		block.Store(true)
		<-blocked
		defer close(resume)
		done := make(chan string, 1)
		go func() { done <- c.Waves.Status().GetReason() }()
		select {
		case reason := <-done:
			if reason == "" {
				t.Error("the status does not say what the rollout waits for")
			}
		case <-time.After(patience):
			t.Fatal("the status waits")
		}
	})
}

// After a rollout in waves, an older control node would miss the revision being rolled out and apply a
// different one.
func TestOnlyRolloutsInWavesExcludeOlderControls(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c, _ := fourNodes(t, t.TempDir(), verdictOf(judge.NotWorse, ""))
		older := uint32(7) // the last version without waves
		mustApply(t, c, document(1, 3))
		if err := c.store.Membership.CheckJoin("c2", older); err != nil {
			t.Errorf("after an apply to all nodes at once: %v", err)
		}
		result, _ := applyConfig(t, c, document(1, 2), inWaves)
		checkOutcome(t, result, appliedOutcome, 3, "")
		if err := c.store.Membership.CheckJoin("c2", older); !errors.Is(err, store.ErrTooOld) {
			t.Errorf("after a rollout in waves: %v", err)
		}
	})
}
