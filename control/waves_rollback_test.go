package control

import (
	"errors"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/apply/waves"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/judge"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// waveOnDisk is the only control node of a cluster, in the first wave of revision 2, with a disk that can fill up.
type waveOnDisk struct {
	*Control
	dir     string
	nodes   []*fleettest.Node
	verdict *atomic.Pointer[judge.Result]
	full    atomic.Pointer[func() bool] // reports whether a write fails; nil if none does
}

func newWaveOnDisk(t *testing.T) *waveOnDisk {
	t.Helper()
	w := &waveOnDisk{dir: t.TempDir(), verdict: verdictOf(judge.Inconclusive, "")}
	w.nodes = []*fleettest.Node{{Name: "n1"}, {Name: "n2"}, {Name: "n3"}}
	w.start(t)
	t.Cleanup(func() {
		if err := w.Stop(); err != nil {
			t.Error(err)
		}
	})
	join(t, w.Control, w.nodes...)
	mustApply(t, w.Control, document(1))
	first, _ := begin(t, w.Control, w.nodes)
	testenv.Eventually(t, "the control node knows that "+first.Name+" serves revision 2", func() bool {
		n, _ := w.fleet.Node(first.Name)
		return n.Serves(w.Waves.Latest().GetRevision().GetRelease())
	})
	return w
}

func (w *waveOnDisk) start(t *testing.T) {
	t.Helper()
	o := judged(optionsFor(w.dir), w.verdict)
	o.beforeWrite = func() error {
		if full := w.full.Load(); full != nil && (*full)() {
			return syscall.ENOSPC
		}
		return nil
	}
	var err error
	if w.Control, err = New(o); err != nil {
		t.Fatal(err)
	}
	if err := w.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func (w *waveOnDisk) fill() { w.full.Store(new(func() bool { return true })) }

// fillAndFail fills the disk so that a failed write makes the control node step down.
func (w *waveOnDisk) fillAndFail(t *testing.T) {
	t.Helper()
	w.fill()
	if err := w.store.AppendAudit(t.Context(), audit.Entry{}); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("write: got %v, want ENOSPC", err)
	}
	testenv.Eventually(t, "the leadership ends", func() bool { return !w.store.IsLeader() })
}

func (w *waveOnDisk) breakWave() {
	w.verdict.Store(&judge.Result{Verdict: judge.Worse, Reason: "route /p2 fails"})
}

// checkRecorded waits until the store has recorded the end of the rollout, and checks that the next apply
// works.
func (w *waveOnDisk) checkRecorded(t *testing.T, state, reason string) {
	t.Helper()
	testenv.Eventually(t, "the end is recorded", func() bool { return w.Waves.BusyReason() == "" })
	stored, err := w.store.Rollout()
	if err != nil {
		t.Fatal(err)
	}
	if got, want := string(waves.StateNames[stored.GetState()])+": "+stored.GetReason(), state+": "+reason; got != want {
		t.Errorf("stored rollout: got %q, want %q", got, want)
	}
	awaitReturn(t, w.Control, w.nodes...)
	if got := eventsOf(w.Control, journal.RevisionRestored); len(got) > 0 {
		t.Errorf("restore events: got %q, want none", got)
	}
	mustApply(t, w.Control, document(3))
	checkRevision(t, w.Control, 3, w.nodes...)
}

func TestBrokenWaveIsRolledBackWithAFullDisk(t *testing.T) {
	t.Parallel()
	for name, fill := range map[string]func(*waveOnDisk, *testing.T){
		"an earlier write fails":  (*waveOnDisk).fillAndFail,
		"storing the state fails": func(w *waveOnDisk, _ *testing.T) { w.fill() },
		"storing the epoch fails": func(w *waveOnDisk, _ *testing.T) {
			w.full.Store(new(func() bool {
				r, _ := w.store.Rollout()
				return store.IsRolledBack(r)
			}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWaveOnDisk(t)
			fill(w, t)
			w.breakWave()
			awaitReturn(t, w.Control, w.nodes...)
			const want = "route /p2 fails; rollback not recorded yet: the control node's disk rejects writes"
			if got := w.Waves.Status().GetReason(); !strings.HasPrefix(got, want) {
				t.Errorf("reason: got %q, want prefix %q", got, want)
			}
			w.full.Store(nil)
			w.checkRecorded(t, "rolled_back", "route /p2 fails")
		})
	}
}

func TestOperatorEndsARolloutWithAFullDisk(t *testing.T) {
	t.Parallel()
	for _, method := range []string{"ChangeRollout", "Rollback"} {
		t.Run(method, func(t *testing.T) {
			t.Parallel()
			w := newWaveOnDisk(t)
			w.fillAndFail(t)
			const want = "the next wave cannot start; the control node's disk rejects writes"
			if got := w.Waves.Status().GetReason(); !strings.Contains(got, want) {
				t.Errorf("reason: got %q, want %q in it", got, want)
			}
			_, err := w.Waves.Change(t.Context(), operatorv1.RolloutAction_ROLLOUT_ACTION_PROMOTE)
			errorIs(t, err, syscall.ENOSPC)

			ctx, _ := audit.Begin(t.Context(), "alice", "operator", "", method)
			if method == "Rollback" {
				result, err := w.Rollouts.Rollback(ctx, "alice", 0, nil, new(story).emit)
				errorIs(t, err, nil)
				checkOutcome(t, result, appliedOutcome, 1, "")
			} else {
				_, err = w.Waves.Change(ctx, operatorv1.RolloutAction_ROLLOUT_ACTION_ABORT)
				errorIs(t, err, nil)
			}
			awaitReturn(t, w.Control, w.nodes...)
			w.full.Store(nil)
			w.checkRecorded(t, "aborted", "a user aborted the rollout")
			_, entries := w.Audit.Entries()
			if last := entries[len(entries)-1]; last.Actor+" "+last.Method != "alice "+method {
				t.Errorf("last audit entry: got %+v, want %s by alice", last, method)
			}
		})
	}
}

func TestUnrecordedRollbackSurvivesARestart(t *testing.T) {
	t.Parallel()
	w := newWaveOnDisk(t)
	w.fillAndFail(t)
	with, others := withNew(w.nodes, 2)
	with[0].Close() // the wave's node misses the rollback
	w.breakWave()
	testenv.Eventually(t, "the other nodes follow", func() bool {
		return w.Waves.HasUnrecordedEnd() && others[0].Applied().GetEpoch() == w.Waves.Active().Release.GetEpoch()
	})
	want := "node " + with[0].Name + " is disconnected and may still serve the revision"
	testenv.Eventually(t, "the reason has: "+want, func() bool { return strings.Contains(w.Waves.Status().GetReason(), want) })
	if err := w.Stop(); err != nil {
		t.Fatal(err)
	}
	for _, n := range others {
		n.Wait()
	}

	w.full.Store(nil)
	w.verdict.Store(&judge.Result{})
	w.start(t)
	for _, n := range w.nodes {
		connect(t, w.Control, registeredPeer(t, w.Control, n.Name), n)
	}
	_, err := w.Waves.Change(t.Context(), operatorv1.RolloutAction_ROLLOUT_ACTION_PROMOTE)
	errorIs(t, err, waves.ErrNoRollout)
	w.checkRecorded(t, "rolled_back", "the control node rolled back the nodes, and restarted before it could record why")
}

// Nodes before 0.3.0 reject a rollback that they cannot save.
func TestRolloutStatusNamesANodeThatRefusesTheRollback(t *testing.T) {
	t.Parallel()
	w := newWaveOnDisk(t)
	with, _ := withNew(w.nodes, 2)
	with[0].SetRefuse(func(*fleetv1.Release) []*fleetv1.Refusal { return []*fleetv1.Refusal{{Reason: "no space"}} })
	w.breakWave()
	want := "route /p2 fails; node " + with[0].Name + " rejected the rollback and still serves the revision: no space"
	testenv.Eventually(t, "the reason is: "+want, func() bool { return w.Waves.Status().GetReason() == want })
}

// pyservectl retries a rollback if the leader changes during the call, as happens when the leader's disk
// fills up.
func TestRepeatedRollbackEndsOnlyTheRollout(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c, nodes := fourNodes(t, t.TempDir(), verdictOf(judge.Inconclusive, ""))
		mustApply(t, c, document(2))
		result, _ := applyConfig(t, c, document(3), &operatorv1.ApplyOptions{Strategy: inWaves.GetStrategy(), Detach: true})
		checkOutcome(t, result, detached, 2, "")
		id := store.NewRequestID()
		for range 2 {
			result, err := c.Rollouts.Rollback(t.Context(), "admin", 0, &operatorv1.ApplyOptions{RequestId: id[:]}, new(story).emit)
			errorIs(t, err, nil)
			checkOutcome(t, result, appliedOutcome, 2, "")
		}
		checkRevision(t, c, 2, nodes...)
	})
}
