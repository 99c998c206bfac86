package control

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/apply/waves"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/judge"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// checkAborted waits until a later epoch has moved all nodes off the rollout of revision 2, then applies
// another revision.
func checkAborted(t *testing.T, c *Control, nodes []*fleettest.Node) {
	t.Helper()
	testenv.Eventually(t, "the rollout is aborted", func() bool { return c.Waves.Status().GetState() == "aborted" })
	awaitReturn(t, c, nodes...)
	if reason := c.Waves.Status().GetReason(); !strings.Contains(reason, "a new epoch started") {
		t.Errorf("the reason is %q", reason)
	}
	mustApply(t, c, document(3))
	checkRevision(t, c, 3, nodes...)
}

func TestRestoreEndsARolloutInWaves(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c, nodes := fourNodes(t, t.TempDir(), verdictOf(judge.Inconclusive, ""))
		backup := backupOf(t, c)
		begin(t, c, nodes)
		restoreFrom(t, c, backup)
		checkAborted(t, c, nodes)
	})
}

func TestNewReleaseKeyEndsARolloutInWaves(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, judged(optionsFor(t.TempDir()), verdictOf(judge.Inconclusive, "")))
		nodes := []*fleettest.Node{newTrustingNode("n1").Node, newTrustingNode("n2").Node}
		join(t, c, nodes...)
		mustApply(t, c, document(1))
		begin(t, c, nodes)
		rotateReleaseKey(t, c)
		checkAborted(t, c, nodes)
	})
}

func TestRestoreAfterARolledBackRolloutIsInTheJournal(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		verdict := verdictOf(judge.Worse, "route /p2: 100% failed")
		c, nodes := fourNodes(t, t.TempDir(), verdict)
		backup := backupOf(t, c)
		applyConfig(t, c, document(1, 2), inWaves)
		awaitReturn(t, c, nodes...)
		if restored := eventsOf(c, journal.RevisionRestored); len(restored) > 0 {
			t.Errorf("the return of the nodes looks like a restore: %q", restored)
		}
		restoreFrom(t, c, backup)
		testenv.Eventually(t, "the restore is in the journal", func() bool { return len(eventsOf(c, journal.RevisionRestored)) == 1 })
	})
}

func TestNodeWithoutAConnectionToControlHasNotCrashed(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		o := judged(optionsFor(t.TempDir()), verdictOf(judge.Inconclusive, ""))
		o.Members = func() []Member {
			return []Member{{Name: "n1", State: "alive"}, {Name: "n2", State: "alive"}, {Name: "n3", State: "alive"}}
		}
		var late atomic.Bool
		prepare := o.prepareWaves
		o.prepareWaves = func(c *Control, w *waves.Options) {
			prepare(c, w)
			w.Now = func() time.Time {
				if late.Load() {
					return time.Now().Add(10 * time.Second)
				}
				return time.Now()
			}
		}
		c := start(t, o)
		nodes := []*fleettest.Node{{Name: "n1"}, {Name: "n2"}, {Name: "n3"}}
		join(t, c, nodes...)
		mustApply(t, c, document(1))
		first, others := begin(t, c, nodes)
		if err := first.Close(); err == nil {
			t.Error("the connection did not break")
		}
		late.Store(true)
		testenv.Eventually(t, "the rollout ends", func() bool { return c.Waves.Status().GetState() == "rolled_back" })
		if reason := c.Waves.Status().GetReason(); !strings.Contains(reason, "may be partitioned") ||
			!strings.Contains(reason, "node "+first.Name+" disconnected from the control node") {
			t.Errorf("the reason is %q", reason)
		}
		first.Connect(serving(c, registeredPeer(t, c, first.Name)))
		awaitReturn(t, c, append(others, first)...)
	})
}

// interrupted is a control node that restarts during a rollout in waves.
type interrupted struct {
	*Control
	options Options
	nodes   []*fleettest.Node
}

func startInterrupted(t *testing.T) *interrupted {
	i := &interrupted{options: optionsFor(t.TempDir()), nodes: []*fleettest.Node{{Name: "n1"}, {Name: "n2"}, {Name: "n3"}}}
	i.Control = run(t, judged(i.options, verdictOf(judge.Inconclusive, "")))
	for _, n := range i.nodes {
		n.Connect(serving(i.Control, enrol(t, i.Control, n.Name)))
	}
	testenv.Eventually(t, "all are connected", func() bool { return len(i.presence.DisconnectedNodes()) == 0 })
	mustApply(t, i.Control, document(1))
	return i
}

// restart stops the control node's loops first, so that the rollout is left unchanged, and restarts it with
// o.
func (i *interrupted) restart(t *testing.T, o Options, verdict judge.Verdict) {
	t.Helper()
	stopAll(t, i.Control, i.nodes...)
	i.Control = start(t, judged(o, verdictOf(verdict, "route /p2: 100% failed")))
	for _, n := range i.nodes {
		connect(t, i.Control, registeredPeer(t, i.Control, n.Name), n)
	}
}

func (i *interrupted) stopSteps() {
	i.stopLoops()
	i.loops.Wait()
}

func TestWavesDoNotBeginAfterTheControlStopsDuringThePreparation(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		i := startInterrupted(t)
		_, err := i.Rollouts.Apply(t.Context(), "admin", document(1, 2), inWaves, func(e *operatorv1.ApplyEvent) {
			if e.GetNode() != nil {
				i.EndStreams()
			}
		})
		errorIs(t, err, fleet.ErrClosed)
		i.restart(t, i.options, judge.NotWorse)
		checkRevision(t, i.Control, 1, i.nodes...)
		if r := i.Waves.Latest(); r != nil {
			t.Errorf("the rollout %v has begun", r)
		}
		result, _ := applyConfig(t, i.Control, document(1, 2), inWaves)
		checkOutcome(t, result, appliedOutcome, 2, "")
	})
}

func TestForceSingleEndsARolloutInWaves(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		i := startInterrupted(t)
		begin(t, i.Control, i.nodes)
		o := i.options
		o.Replication.ForceSingle = true
		i.restart(t, o, judge.Inconclusive)
		checkAborted(t, i.Control, i.nodes)
	})
}

func TestRolloutInWavesContinuesAfterACrashInTheLastCommit(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name    string
		crash   func(*testing.T, *Control, *storev1.Rollout) // the writes that precede the crash
		verdict judge.Verdict
		state   string
		number  uint64
	}{
		{"the epoch has begun", beginEpochOf, judge.NotWorse, "done", 2},
		{"the epoch has begun, and the revision is worse", beginEpochOf, judge.Worse, "rolled_back", 1},
		{"the revision is active", activate, judge.Worse, "done", 2},
	} {
		t.Run(test.name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				i := startInterrupted(t)
				begin(t, i.Control, i.nodes)
				i.stopSteps()
				test.crash(t, i.Control, i.Waves.Latest())
				i.restart(t, i.options, test.verdict)
				testenv.Eventually(t, "the rollout is "+test.state, func() bool { return i.Waves.Status().GetState() == test.state })
				awaitConverged(t, i.Control)
				checkRevision(t, i.Control, test.number, i.nodes...)
				mustApply(t, i.Control, document(3))
			})
		})
	}
}

func beginEpochOf(t *testing.T, c *Control, r *storev1.Rollout) {
	t.Helper()
	if err := c.epochs.Begin(t.Context(), r.GetRevision().GetRelease().GetEpoch()); err != nil {
		t.Fatal(err)
	}
}

func activate(t *testing.T, c *Control, r *storev1.Rollout) {
	t.Helper()
	target, document, err := c.Waves.Content(r)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.activator.Activate(t.Context(), r, target, document); err != nil {
		t.Fatal(err)
	}
}
