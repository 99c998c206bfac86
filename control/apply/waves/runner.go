package waves

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/judge"
	"github.com/pyserve/pyserve/control/longlock"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// Runner advances the stored rollout while this control node is the leader, by executing the decisions of
// [Policy.Next].
type Runner struct {
	*Tracker
	options Options

	changing longlock.Mutex // held while a step is decided and stored; guards the fields below
	// rolloutID identifies the rollout to which the processes, compare, compared and served fields apply.
	rolloutID []byte
	processes processes
	compare   func([]judge.Sample) judge.Result
	compared  comparison
	served    time.Time // time when the whole wave first served the revision, or zero
	sampleNow bool      // the wave has just started serving the revision

	// waiting holds a string describing why the rollout is not advancing. It is atomic so that Status need not
	// acquire the changing mutex, which may be held during a store write.
	waiting atomic.Value
}

// NewRunner returns a Runner for the rollouts tracked by t. The caller must call Run.
func NewRunner(t *Tracker, o Options) *Runner {
	o.Interval = cmp.Or(o.Interval, sampleInterval)
	return &Runner{Tracker: t, options: o}
}

// Run advances rollouts until ctx is done.
func (w *Runner) Run(ctx context.Context) {
	nodesChanged, stop := w.fleet.Watch()
	defer stop()
	results := make(chan comparison, 1)
	var sampling sync.WaitGroup
	defer sampling.Wait()
	schedule := sampleSchedule{interval: w.options.Interval}
	for {
		stored := w.store.Changed()
		var tick <-chan time.Time
		changed := (<-chan struct{})(nil)
		if r := w.Latest(); r != nil && w.options.Leadership.IsLeaderOrStandalone() && !w.settled(r) {
			if w.step(ctx) {
				schedule.expedite()
			}
			tick, changed = schedule.due(), nodesChanged
		}
		select {
		case <-stored:
		case <-changed:
		case <-tick:
			schedule.begin()
			r := w.Running()
			if r == nil {
				schedule.end()
				continue
			}
			sampling.Go(func() { results <- w.sampleAndCompare(ctx, r) })
		case found := <-results:
			schedule.end()
			w.record(found)
		case <-ctx.Done():
			return
		}
	}
}

// sampleAndCompare takes a sample from each node and compares the samples.
func (w *Runner) sampleAndCompare(ctx context.Context, r *storev1.Rollout) comparison {
	began := w.options.Now()
	samples := w.takeSamples(ctx, r)
	w.changing.Lock()
	defer w.changing.Unlock()
	w.begin(r)
	return comparison{w.rolloutID, began, w.compare(samples)}
}

// record stores a comparison's result, unless another rollout has started in the meantime.
func (w *Runner) record(found comparison) {
	w.changing.Lock()
	defer w.changing.Unlock()
	if string(found.rolloutID) == string(w.rolloutID) {
		w.compared = found
	}
}

// begin resets the per-rollout state if r is a new rollout. The caller must hold w.changing.
func (w *Runner) begin(r *storev1.Rollout) {
	if id := r.GetRevision().GetRelease().GetSignature(); string(id) != string(w.rolloutID) {
		w.rolloutID, w.processes, w.compared, w.served = id, processes{}, comparison{}, time.Time{}
		w.compare = w.newComparison(r.GetRevision().GetTeam())
	}
}

// newComparison returns the comparison for a change to a team's config, or to the cluster's if team is empty.
func (w *Runner) newComparison(team string) func([]judge.Sample) judge.Result {
	if w.options.NewComparison != nil {
		return w.options.NewComparison()
	}
	c := judge.New()
	if team != "" {
		c.Foreign = func(route string) bool { return !teams.Owns(team, route) }
	}
	return c.Observe
}

// step selects and executes the next action; a failed action is retried on the next call. It reports whether
// to sample the nodes immediately, because the comparison excludes requests between a node's update and its
// next sample.
func (w *Runner) step(ctx context.Context) (sampleNow bool) {
	w.changing.Lock()
	defer w.changing.Unlock()
	r := w.Latest()
	if r == nil {
		return false
	}
	w.begin(r)
	w.sampleNow = false
	err := w.advance(ctx, r)
	if err != nil && ctx.Err() == nil && !errors.Is(err, store.ErrConflict) && w.store.IsLeader() {
		w.logger.Warn("cannot continue the wave rollout yet; retrying",
			"revision", r.GetRevision().GetRelease().GetRevision(), "error", err)
	}
	return w.sampleNow
}

func (w *Runner) advance(ctx context.Context, r *storev1.Rollout) error {
	release, active := r.GetRevision().GetRelease(), w.store.Active()
	switch {
	case w.unrecorded.Load() != nil:
		return w.recordEnd()
	case !IsOpen(r):
		return w.rollBackNodes(ctx, r)
	case active.Number == release.GetRevision() && active.Release.GetEpoch() == release.GetEpoch():
		return w.put(ctx, r, func(next *storev1.Rollout) { next.State = storev1.RolloutState_ROLLOUT_STATE_DONE })
	case w.superseded(r):
		return w.end(ctx, r, storev1.RolloutState_ROLLOUT_STATE_ABORTED,
			"a backup was restored, or a new epoch started for another reason")
	case w.endedBeforeRestart(r):
		return w.end(ctx, r, storev1.RolloutState_ROLLOUT_STATE_ROLLED_BACK, lostReason)
	}
	nodes := w.fleet.Nodes()
	w.processes.observe(nodes)
	if w.compared.began.IsZero() {
		return nil // the first sample must establish the baseline before any node is updated
	}
	m := w.snapshot(r)
	settings := policyOf(r.GetSettings())
	decision := settings.Next(m)
	w.waiting.Store(decision.Reason)
	if decision.Action != RollBack && !w.store.IsLeader() {
		return nil // without a write, only a rollback is possible
	}
	switch decision.Action {
	case Expand:
		return w.expand(ctx, r, m, decision)
	case Complete:
		return w.complete(ctx, r, decision.Reason)
	case RollBack:
		return w.end(ctx, r, storev1.RolloutState_ROLLOUT_STATE_ROLLED_BACK, decision.Reason)
	}
	return nil
}

// snapshot returns the current state of the rollout. A passing comparison counts only if it started after the
// last node of the wave was updated.
func (w *Runner) snapshot(r *storev1.Rollout) Snapshot {
	now := w.options.Now()
	m := Snapshot{
		Wave: int(r.GetWave()), Members: w.members(r),
		Paused: r.GetState() == storev1.RolloutState_ROLLOUT_STATE_PAUSED,
	}
	began := r.GetWaveBegan().AsTime()
	if since := w.options.Presence.ObservingSince(); since.After(began) {
		began = since // the comparison has restarted
	}
	m.Elapsed = now.Sub(began)
	if slices.ContainsFunc(m.Members, func(n Member) bool { return n.New && n.Health == Updating }) {
		w.served = time.Time{}
	} else if w.served.IsZero() {
		w.served, w.sampleNow = now, true
	}
	result := w.compared.result
	m.Finding = result.Reason
	switch {
	case result.Verdict == judge.Worse:
		m.Verdict = Worse
	case result.Verdict == judge.NotWorse && !w.served.IsZero() && w.compared.began.After(w.served):
		m.Verdict = NotWorse
	case result.Verdict == judge.NotWorse:
		m.Finding = "" // the finding describes the previous wave
	}
	return m
}

func (w *Runner) expand(ctx context.Context, r *storev1.Rollout, m Snapshot, d Decision) error {
	var all []string
	chosen := slices.Clone(d.Nodes)
	for _, n := range m.Members {
		all = append(all, n.Name)
		if n.New {
			chosen = append(chosen, n.Name)
		}
	}
	next := withWave(r, d.Wave, all, chosen)
	next.WaveBegan, next.Nodes = timestamppb.New(w.options.Now()), uint32(m.Available())
	if err := w.store.PutRollout(ctx, next, r); err != nil {
		return err
	}
	w.served, w.sampleNow = time.Time{}, false
	w.FollowStore()
	wave, total := w.progress(next)
	text := fmt.Sprintf("wave %d of %d: updating %d of %d nodes", wave, total, len(chosen), len(all))
	revision := r.GetRevision()
	w.options.Journal.AddFor(revision.GetTeam(), journal.RolloutWave, journal.Revision(revision.GetRelease().GetRevision()), text)
	w.logger.Info("starting the next wave", "revision", r.GetRevision().GetRelease().GetRevision(), "wave", wave,
		"nodes", d.Nodes)
	return nil
}

// complete activates the revision, which all nodes then commit. It records reason for status output.
func (w *Runner) complete(ctx context.Context, r *storev1.Rollout, reason string) error {
	target, document, err := w.Content(r)
	if err != nil {
		return err
	}
	if err := w.options.Activator.Activate(ctx, r, target, document); err != nil {
		return err
	}
	return w.put(ctx, r, func(next *storev1.Rollout) {
		next.State, next.Reason = storev1.RolloutState_ROLLOUT_STATE_DONE, reason
	})
}

func (w *Runner) put(ctx context.Context, r *storev1.Rollout, change func(*storev1.Rollout)) error {
	next := proto.CloneOf(r)
	change(next)
	return w.store.PutRollout(ctx, next, r)
}
