package apply

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/opens"
	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/apply/safe"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/judge"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	// watchInterval is the pause between samples. In a large cluster, it is watchPerNode times the number of nodes.
	watchInterval = 500 * time.Millisecond
	watchPerNode  = 5 * time.Millisecond
	// maxWatchDelay is how long after its planned end a watch is still resumed. Later, its baseline is out of date.
	maxWatchDelay = 10 * time.Minute
	// maxReason limits the reason in a rollback's message, in bytes.
	maxReason = 800

	supersededReason = "the watch ended early, because the config was changed again"
	promotedReason   = "promoted by a user"
)

const (
	watchRunning    = storev1.RolloutState_ROLLOUT_STATE_RUNNING
	watchDone       = storev1.RolloutState_ROLLOUT_STATE_DONE
	watchRolledBack = storev1.RolloutState_ROLLOUT_STATE_ROLLED_BACK
	watchRegressed  = storev1.RolloutState_ROLLOUT_STATE_REGRESSED
)

// Watches runs the stored watches of the safe strategy on the leader, one per owner, and presents them together
// with the wave rollout.
type Watches struct {
	rollouts *Rollouts
	options  Options

	stepping chan struct{}            // capacity 1; held while a watch is judged or changed; guards running
	running  map[string]*runningWatch // by owner
	progress sync.Map                 // by runningWatch.id: the reason to show
}

// runningWatch is the state that a new leader builds again.
type runningWatch struct {
	*safe.Watch
	id    string // of the rollback, which identifies the watch
	began time.Time
}

// all returns each owner's latest watch.
func (w *Watches) all() []*storev1.Watch {
	all, err := w.options.Store.Watches()
	if err != nil {
		w.options.Logger.Error("cannot read the watches", "error", err)
	}
	return all
}

// of returns an owner's latest watch, or nil.
func (w *Watches) of(team string) *storev1.Watch {
	all := w.all()
	if at := slices.IndexFunc(all, func(m *storev1.Watch) bool { return m.GetTeam() == team }); at >= 0 {
		return all[at]
	}
	return nil
}

func isOpen(m *storev1.Watch) bool {
	return m.GetState() == watchRunning || m.GetState() == watchRegressed
}

// revisionOf returns a watch's revision, which is zero if it is not in the history, and whether it is its owner's
// latest revision.
func (w *Watches) revisionOf(m *storev1.Watch) (_ store.Revision, latest bool) {
	latest = true
	for _, r := range w.options.Store.Revisions() {
		if r.Number == m.GetRevision() && string(r.Digest[:]) == string(m.GetDigest()) {
			return r, latest
		}
		latest = latest && r.Team != m.GetTeam()
	}
	return store.Revision{}, false
}

// Run advances the watches until ctx is done.
func (w *Watches) Run(ctx context.Context) {
	for {
		changed := w.options.Store.Changed()
		var tick <-chan time.Time
		if open := slices.DeleteFunc(w.all(), func(m *storev1.Watch) bool { return !isOpen(m) }); len(open) > 0 {
			w.step(ctx, open)
			// Store changes must not shorten the interval, which keeps a brief burst of errors from deciding.
			changed, tick = nil, time.After(max(watchInterval, time.Duration(len(w.options.Fleet.Nodes()))*watchPerNode))
		}
		select {
		case <-changed:
		case <-tick:
		case <-ctx.Done():
			return
		}
	}
}

func (w *Watches) step(ctx context.Context, open []*storev1.Watch) {
	w.stepping <- struct{}{}
	defer func() { <-w.stepping }()
	if !w.options.Leadership.IsLeaderOrStandalone() {
		clear(w.running)
		w.progress.Clear()
		return
	}
	sample := sync.OnceValue(func() safe.Samples { return w.options.Ledger.Sample(ctx) })
	for _, m := range open {
		if m = w.of(m.GetTeam()); !isOpen(m) { // a command has ended it
			continue
		}
		if err := w.advance(ctx, m, sample); err != nil && ctx.Err() == nil && !errors.Is(err, store.ErrConflict) {
			w.options.Logger.Warn("cannot continue the watch yet; retrying", "revision", m.GetRevision(), "error", err)
		}
	}
}

func (w *Watches) advance(ctx context.Context, m *storev1.Watch, sample func() safe.Samples) error {
	revision, latest := w.revisionOf(m)
	switch {
	case revision.Number == 0:
		return w.removeIfAbandoned(ctx, m)
	case !latest:
		return w.endSuperseded(ctx, m)
	case m.GetState() == watchRegressed:
		return nil
	}
	r, duration := w.running[m.GetTeam()], m.GetDuration().AsDuration()
	if r == nil || r.id != string(m.GetRollbackId()) {
		if w.options.Now().Sub(revision.Created) > duration+maxWatchDelay {
			return w.end(ctx, m, watchDone, "the watch was interrupted for too long to resume")
		}
		change, err := w.changeOf(m)
		if err != nil {
			return w.end(ctx, m, watchDone, "cannot watch the revision: "+err.Error())
		}
		if r != nil {
			w.progress.Delete(r.id)
		}
		r = &runningWatch{safe.NewWatch(change, m), string(m.GetRollbackId()), time.Now()}
		w.running[m.GetTeam()] = r
	}
	samples := sample()
	if len(samples) == 0 && time.Since(w.options.Presence.ObservingSince()) < nodes.ReconnectTime {
		r.began = time.Now() // the nodes have not found this leader yet
	}
	r.Observe(samples)
	for _, closed := range w.rollouts.outOfService.InMaintenance() {
		r.Excuse(closed.GetRoute())
	}
	result := r.Judge(func(live, _ []string) *fleetv1.UnreachablePools {
		return probe(ctx, w.options.Fleet, slices.Sorted(maps.Keys(samples)), &fleetv1.PoolProbe{Live: live})
	})
	left := duration - time.Since(r.began)
	switch reason := visible.Short(result.Reason, maxReason); {
	case result.Verdict == judge.Worse:
		return w.react(ctx, m, r.Obstacle(result), result.Route, reason)
	case left <= 0:
		return w.end(ctx, m, watchDone, reason)
	default:
		w.progress.Store(string(m.GetRollbackId()), fmt.Sprintf("%s left; so far, %s", left.Round(time.Second), reason))
		return nil
	}
}

func (w *Watches) changeOf(m *storev1.Watch) (*safe.Change, error) {
	revisions := w.rollouts.revisions
	old, next, err := revisions.pair(m.GetParent(), m.GetRevision())
	if err != nil {
		return nil, err
	}
	before, err := revisions.Resources(old)
	if err != nil {
		return nil, err
	}
	after, err := revisions.Resources(next)
	if err != nil {
		return nil, err
	}
	return safe.NewChange(before, after, m.GetTeam()), nil
}

// removeIfAbandoned removes a watch whose revision has not become active, unless its apply or its waves are running.
func (w *Watches) removeIfAbandoned(ctx context.Context, m *storev1.Watch) error {
	release, ok := w.options.Lock.TryAcquire()
	if !ok {
		return nil
	}
	defer release()
	if w.rollouts.waves.Running().GetRevision().GetRelease().GetRevision() == m.GetRevision() {
		return nil
	}
	if revision, _ := w.revisionOf(m); revision.Number != 0 {
		return nil
	}
	return w.options.Store.ReplaceWatch(ctx, nil, m)
}

// endSuperseded ends a watch whose owner has a later revision. That may be the watch's own rollback, if the leader
// failed before it could record the result.
func (w *Watches) endSuperseded(ctx context.Context, m *storev1.Watch) error {
	id, _ := store.ParseRequestID(m.GetRollbackId()) // storeWatch has generated it
	if _, done := w.options.Store.Result(id); done {
		return w.end(ctx, m, watchRolledBack, "the traffic was worse than before: see pyservectl history")
	}
	return w.end(ctx, m, watchDone, supersededReason)
}

// react rolls back a revision that has regressed, or reports why it cannot.
func (w *Watches) react(ctx context.Context, m *storev1.Watch, obstacle *opens.Opening, route, reason string) error {
	var refusal string
	if obstacle != nil {
		refusal = "that would remove an access restriction, because it " + describeOpening(*obstacle)
	} else {
		ctx, _ := audit.Begin(ctx, w.options.Name, identity.RoleControl.String(), "", "Rollback")
		var err error
		message := fmt.Sprintf("automatic rollback: revision %d was rolled back: %s", m.GetRevision(), reason)
		if refusal, err = w.rollBack(ctx, m, w.options.Name, message); errors.Is(err, errWavesRunning) {
			w.progress.Store(string(m.GetRollbackId()), reason+"; the rollback waits for another owner's waves")
			return nil
		} else if err != nil {
			return err
		}
	}
	if refusal == "" {
		return w.end(ctx, m, watchRolledBack, reason)
	}
	if _, latest := w.revisionOf(m); !latest {
		return w.endSuperseded(ctx, m)
	}
	next := ended(m, watchRegressed, reason+"; not rolled back: "+refusal)
	next.Route = route
	return w.store(ctx, next, m)
}

var errWavesRunning = fmt.Errorf("%w: another revision is being rolled out in waves; try again afterwards", store.ErrInvalid)

// rollBack restores the owner's config from before a watch's revision. refusal is non-empty if nothing was changed.
func (w *Watches) rollBack(ctx context.Context, m *storev1.Watch, author, message string) (refusal string, err error) {
	if w.rollouts.waves.BusyReason() != "" {
		return "", errWavesRunning
	}
	op := &operation{
		Rollouts: w.rollouts, author: author, team: m.GetTeam(), emit: func(*operatorv1.ApplyEvent) {},
		options: &operatorv1.ApplyOptions{
			Message: message, RequestId: m.GetRollbackId(), ExpectRevision: m.GetRevision(),
			Strategy: operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_ALL, AllowEmpty: true, AllowRemovals: true,
		},
	}
	run := func() (*operatorv1.ApplyResult, error) { return op.rollBack(ctx, m.GetParent()) }
	if parent, err := op.revisions.get(m.GetParent()); err == nil {
		if c, err := op.revisions.Of(op.team).config(parent); c == nil && err == nil { // a team's first config
			run = func() (*operatorv1.ApplyResult, error) {
				return op.apply(ctx, Document{Data: []byte(emptyConfig), Team: op.team})
			}
		}
	}
	result, err := run()
	switch {
	case result.GetOutcome() != operatorv1.ApplyOutcome_APPLY_OUTCOME_REFUSED:
		return "", err
	case w.rollouts.waves.BusyReason() != "": // they started while the rollback waited for the lock
		return "", errWavesRunning
	}
	return result.GetReason(), nil
}

func ended(m *storev1.Watch, state storev1.RolloutState, reason string) *storev1.Watch {
	next := proto.CloneOf(m)
	next.State, next.Reason, next.Baselines, next.Predecessors, next.Accepted = state, reason, nil, nil, nil
	return next
}

func (w *Watches) end(ctx context.Context, m *storev1.Watch, state storev1.RolloutState, reason string) error {
	return w.store(ctx, ended(m, state, reason), m)
}

// store records the result of a watch. The caller must hold w.stepping.
func (w *Watches) store(ctx context.Context, next, previous *storev1.Watch) error {
	if err := w.options.Store.ReplaceWatch(ctx, next, previous); err != nil {
		return err
	}
	delete(w.running, next.GetTeam())
	w.progress.Delete(string(next.GetRollbackId()))
	if next.GetState() != watchDone {
		w.options.Journal.AddFor(next.GetTeam(), journal.RolloutEnded, journal.Revision(next.GetRevision()), next.GetReason())
	}
	w.options.Logger.Info("watch ended", "revision", next.GetRevision(), "state", watchState(next), "reason", next.GetReason())
	return nil
}
