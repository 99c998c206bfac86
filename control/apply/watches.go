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
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/apply/safe"
	"github.com/pyserve/pyserve/control/assertion"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/judge"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
	"github.com/pyserve/pyserve/control/traffic"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	// watchInterval is the pause between samples. In a large cluster, it is watchPerNode times the number of nodes.
	watchInterval = 500 * time.Millisecond
	watchPerNode  = 5 * time.Millisecond
	// unprovenSlowdown is the factor by which that pause grows once every watch is done.
	unprovenSlowdown = 3
	// maxWatchDelay is how long after its planned end a watch is still resumed. Later, its baseline is out of date.
	maxWatchDelay = 10 * time.Minute
	// maxReason limits the reason in a rollback's message, in bytes.
	maxReason = 800

	supersededReason = "the watch ended early, because the config was changed again"
	appliedAgain     = "the config has been changed again since"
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
	use      routeUse
}

// runningWatch is the state that a new leader builds again.
type runningWatch struct {
	*safe.Watch
	change *safe.Change
	// since is the change from the watched revision to sinceUntil, if the owner has applied again.
	since      *safe.Change
	sinceUntil uint64
	id         string // of the rollback, which identifies the watch
	began      time.Time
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

// isOpen reports whether a watch is running, or has a result that needs attention.
func isOpen(m *storev1.Watch) bool {
	return m.GetState() == watchRunning || m.GetState() == watchRegressed || isExtended(m)
}

// isExtended reports whether a watch is done, but still looks for outages and lockouts.
func isExtended(m *storev1.Watch) bool {
	return m.GetState() == watchDone && (len(m.GetUnproven())+len(m.GetEarlier())+len(m.GetRestricted()) > 0 ||
		m.GetUnprovenUntil() != nil)
}

// latestOf returns the number of an owner's latest revision, or zero.
func (w *Watches) latestOf(team string) uint64 {
	for _, r := range w.options.Store.Revisions() {
		if r.Team == team {
			return r.Number
		}
	}
	return 0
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
		if open := slices.DeleteFunc(w.all(), func(m *storev1.Watch) bool {
			return !isOpen(m)
		}); len(open) > 0 {
			w.step(ctx, open)
			// Store changes must not shorten the interval, which keeps a brief burst of errors from deciding.
			pause := max(watchInterval, time.Duration(len(w.options.Fleet.Nodes()))*watchPerNode)
			if slices.ContainsFunc(open, func(m *storev1.Watch) bool { return m.GetState() == watchRunning }) {
				changed = nil
			} else {
				pause *= unprovenSlowdown
			}
			tick = time.After(pause)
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
	sample := sync.OnceValue(func() traffic.Samples { return w.options.Ledger.Sample(ctx) })
	for _, m := range open {
		if m = w.of(m.GetTeam()); !isOpen(m) { // a command has ended it
			continue
		}
		if err := w.advance(ctx, m, sample); err != nil && ctx.Err() == nil &&
			!errors.Is(err, store.ErrConflict) {
			w.options.Logger.Warn("cannot continue the watch yet; retrying", "revision",
				m.GetRevision(), "error", err)
		}
	}
}

func (w *Watches) advance(ctx context.Context, m *storev1.Watch, sample func() traffic.Samples) error {
	revision, latest := w.revisionOf(m)
	switch {
	case revision.Number == 0:
		return w.removeIfAbandoned(ctx, m)
	case m.GetState() == watchRegressed && (latest || w.latestOf(m.GetTeam()) == m.GetRegressedUnder()):
		return nil
	case !latest && (m.GetState() != watchDone || w.rolledBack(m)):
		return w.endSuperseded(ctx, m)
	}

	r, duration := w.running[m.GetTeam()], m.GetDuration().AsDuration()
	if r == nil || r.id != string(m.GetRollbackId()) {
		if m.GetState() == watchRunning && w.options.Now().Sub(revision.Created) > duration+maxWatchDelay {
			return w.end(ctx, m, watchDone, "the watch was interrupted for too long to resume")
		}
		change, err := w.changeOf(m.GetTeam(), m.GetParent(), m.GetRevision())
		if err != nil {
			return w.end(ctx, m, watchDone, "cannot watch the revision: "+err.Error())
		}
		if r != nil {
			w.progress.Delete(r.id)
		}
		r = &runningWatch{
			Watch: safe.NewWatch(change, m), change: change, id: string(m.GetRollbackId()), began: time.Now(),
		}
		w.running[m.GetTeam()] = r
	}

	samples := sample()
	if len(samples) == 0 && time.Since(w.options.Presence.ObservingSince()) < nodes.ReconnectTime {
		r.began = time.Now() // the nodes have not found this leader yet
	}
	r.Foreign = w.changedByTeams(m)
	r.Observe(samples)
	for _, closed := range w.rollouts.outOfService.InMaintenance() {
		r.Excuse(closed.GetRoute())
	}
	for _, route := range w.options.DeployedRoutes(revision.Created) {
		r.Excuse(route)
	}
	reach := func(live, _ []string) *fleetv1.UnreachablePools {
		return probe(ctx, w.options.Fleet, slices.Sorted(maps.Keys(samples)), &fleetv1.PoolProbe{Live: live})
	}

	next := w.pending(m, r)
	if result := r.Outage(slices.Sorted(maps.Keys(next.GetEarlier())), reach); result.Verdict == judge.Worse {
		return w.regress(ctx, m, result, appliedAgain)
	}
	if m.GetState() == watchDone {
		return w.extend(ctx, m, next, r, reach)
	}
	if result := r.Regression(reach, w.unhealthy()); result.Verdict == judge.Worse {
		return w.react(ctx, m, r, result)
	}
	return w.conclude(ctx, m, next, r)
}

// conclude reports the progress of a running watch without a regression, and ends it when its time is up.
// next is the result of pending.
func (w *Watches) conclude(ctx context.Context, m, next *storev1.Watch, r *runningWatch) error {
	reason, proven, unproven := r.Evidence()
	if len(next.GetLockedOut()) > 0 {
		unproven = slices.DeleteFunc(unproven, func(route string) bool {
			return slices.Contains(next.GetLockedOut(), route)
		})
		reason, proven = describeLockout(next.GetLockedOut()), len(unproven) == 0
	}

	left := m.GetDuration().AsDuration() - time.Since(r.began)
	if left > 0 || r.Confirming() {
		w.progress.Store(r.id, fmt.Sprintf("%s left; so far, %s", max(left, 0).Round(time.Second), reason))
		return w.update(ctx, next, m)
	}

	next.State, next.Reason = watchDone, visible.Short(reason, maxReason)
	next.Unproven, next.Replaced = unproven, nil
	if proven || !w.options.Now().Before(next.GetUnprovenUntil().AsTime()) {
		next.UnprovenUntil, next.Unproven, next.Restricted = nil, nil, next.GetLockedOut()
	}
	if !proven {
		next.Reason = "unproven: " + next.GetReason() + assertion.Hint
	}
	return w.store(ctx, next, m)
}

// pending returns a copy of m without the routes that need no further attention, and with the current
// lockouts.
func (w *Watches) pending(m *storev1.Watch, r *runningWatch) *storev1.Watch {
	next, now := proto.CloneOf(m), w.options.Now()
	if latest := w.latestOf(m.GetTeam()); latest != m.GetRevision() && latest != r.sinceUntil {
		r.since, _ = w.changeOf(m.GetTeam(), m.GetRevision(), latest) // nil if it cannot be compared
		r.sinceUntil = latest
	}
	outdated := func(route string) bool {
		return r.sinceUntil > 0 && (r.since == nil || r.since.Modifies(route))
	}
	settled := func(route string) bool { return outdated(route) || r.Succeeded(route) }

	next.Unproven = slices.DeleteFunc(next.Unproven, settled)
	next.Restricted = slices.DeleteFunc(next.Restricted, outdated)
	maps.DeleteFunc(next.Earlier, func(route string, until *timestamppb.Timestamp) bool {
		return settled(route) || r.change.Modifies(route) || !now.Before(until.AsTime())
	})

	if next.LockedOut = r.LockedOut(next.Restricted); len(next.LockedOut) == 0 {
		next.LockedOutSince = nil
	} else if next.LockedOutSince == nil {
		next.LockedOutSince = timestamppb.New(now)
	}
	return next
}

// extend advances a watch that is done. next is the result of pending.
func (w *Watches) extend(ctx context.Context, m, next *storev1.Watch, r *runningWatch, reach safe.Probe) error {
	reason, proven, _ := r.Evidence()
	switch {
	case next.GetUnprovenUntil() == nil:
	case proven && len(next.GetLockedOut()) == 0:
		next.UnprovenUntil, next.Reason = nil, reason
	case !w.options.Now().Before(next.GetUnprovenUntil().AsTime()),
		r.sinceUntil > 0 && len(next.GetUnproven()) == 0:
		next.UnprovenUntil = nil
	}
	if next.GetUnprovenUntil() == nil {
		next.Unproven, next.Restricted = nil, next.GetLockedOut()
	}

	switch result := r.Outage(next.GetUnproven(), reach); {
	case result.Verdict != judge.Worse:
		return w.update(ctx, next, m)
	case r.sinceUntil > 0:
		return w.regress(ctx, m, result, appliedAgain)
	case r.change.ReplacesCredentials():
		return w.regress(ctx, m, result, "the revision replaced a certificate or a secret")
	default:
		return w.react(ctx, m, r, result)
	}
}

// changedByTeams returns a function that reports whether a route's team has applied a config during the
// cluster's watch m, or nil if none has.
func (w *Watches) changedByTeams(m *storev1.Watch) func(route string) bool {
	var names []string
	for _, r := range w.options.Store.Revisions() {
		if m.GetTeam() == "" && r.Team != "" && r.Number > m.GetParent() {
			names = append(names, r.Team)
		}
	}
	if names == nil {
		return nil
	}
	return func(route string) bool {
		return slices.ContainsFunc(names, func(team string) bool { return teams.Owns(team, route) })
	}
}

// unhealthy returns a function that reports whether all of a route's backends fail their health checks.
func (w *Watches) unhealthy() func(route string) bool {
	routes := sync.OnceValue(func() map[string]bool {
		rows, _ := w.options.Backends() // status reports the error
		down := map[string]bool{}
		for _, row := range rows {
			others, seen := down[row.GetRoute()]
			down[row.GetRoute()] = (others || !seen) && row.GetState() == string(operatorv1.BackendUnhealthy)
		}
		return down
	})
	return func(route string) bool { return routes()[route] }
}

func describeLockout(routes []string) string {
	text := "a changed access rule or rate limit rejects nearly all requests to route " + visible.Text(routes[0])
	if len(routes) > 1 {
		text += fmt.Sprintf(" and %d more", len(routes)-1)
	}
	return text
}

func (w *Watches) changeOf(team string, from, to uint64) (*safe.Change, error) {
	revisions := w.rollouts.revisions
	old, next, err := revisions.pair(from, to)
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
	return safe.NewChange(before, after, team), nil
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
	return w.options.Store.ReplaceWatch(ctx, resumed(m), m)
}

// resumed returns the watch that m has replaced, or nil. m may be nil.
func resumed(m *storev1.Watch) *storev1.Watch {
	previous := proto.CloneOf(m.GetReplaced())
	if len(m.GetInherited()) > 0 && previous != nil {
		previous.Baselines = m.GetBaselines()
	}
	return previous
}

// rolledBack reports whether a watch's own rollback has been stored.
func (w *Watches) rolledBack(m *storev1.Watch) bool {
	id, _ := store.ParseRequestID(m.GetRollbackId()) // storeWatch has generated it
	_, done := w.options.Store.Result(id)
	return done
}

// endSuperseded ends a watch whose owner has a later revision. That may be the watch's own rollback, if the leader
// failed before it could record the result.
func (w *Watches) endSuperseded(ctx context.Context, m *storev1.Watch) error {
	if w.rolledBack(m) {
		return w.end(ctx, m, watchRolledBack, "the traffic was worse than before: see pyservectl history")
	}
	return w.end(ctx, m, watchDone, supersededReason)
}

// ended returns a watch with its final result, and without what only a running watch needs.
func ended(m *storev1.Watch, state storev1.RolloutState, reason string) *storev1.Watch {
	return &storev1.Watch{
		Revision: m.GetRevision(), Digest: m.GetDigest(), Parent: m.GetParent(), Team: m.GetTeam(),
		Duration: m.GetDuration(), RequestId: m.GetRequestId(), RollbackId: m.GetRollbackId(),
		Inherited: m.GetInherited(), State: state, Reason: reason,
	}
}

// update stores a watch that has changed but keeps its state.
func (w *Watches) update(ctx context.Context, next, previous *storev1.Watch) error {
	if proto.Equal(next, previous) {
		return nil
	}
	if !isOpen(next) {
		return w.store(ctx, next, previous)
	}
	return w.options.Store.ReplaceWatch(ctx, next, previous)
}

func (w *Watches) end(ctx context.Context, m *storev1.Watch, state storev1.RolloutState, reason string) error {
	return w.store(ctx, ended(m, state, reason), m)
}

// store records the result of a watch. The caller must hold w.stepping.
func (w *Watches) store(ctx context.Context, next, previous *storev1.Watch) error {
	if !isOpen(next) {
		next = ended(next, next.GetState(), next.GetReason())
	}
	if err := w.options.Store.ReplaceWatch(ctx, next, previous); err != nil {
		return err
	}
	if !isExtended(next) {
		delete(w.running, next.GetTeam())
	}
	w.progress.Delete(string(next.GetRollbackId()))
	if next.GetState() != watchDone {
		w.options.Journal.AddFor(next.GetTeam(), journal.RolloutEnded,
			journal.Revision(next.GetRevision()), next.GetReason())
	}
	w.options.Logger.Info("watch ended", "revision", next.GetRevision(), "state", watchState(next),
		"reason", next.GetReason())
	return nil
}
