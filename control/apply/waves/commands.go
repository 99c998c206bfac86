package waves

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// ErrNoRollout is returned by Change if no wave rollout is running.
var ErrNoRollout = errors.New("no wave rollout in progress; " +
	"see pyservectl rollout status for the last result, or start a rollout with pyservectl apply --strategy waves")

// StateNames maps stored rollout states to their names in the API.
var StateNames = map[storev1.RolloutState]operatorv1.RolloutState{
	storev1.RolloutState_ROLLOUT_STATE_RUNNING:     operatorv1.RolloutRunning,
	storev1.RolloutState_ROLLOUT_STATE_PAUSED:      operatorv1.RolloutPaused,
	storev1.RolloutState_ROLLOUT_STATE_DONE:        operatorv1.RolloutDone,
	storev1.RolloutState_ROLLOUT_STATE_ROLLED_BACK: operatorv1.RolloutRolledBack,
	storev1.RolloutState_ROLLOUT_STATE_ABORTED:     operatorv1.RolloutAborted,
}

// Status returns the state of the latest wave rollout. The returned revision is zero if no wave rollout has been
// started.
func (w *Runner) Status() *operatorv1.RolloutStatus {
	r := w.Latest()
	if r == nil {
		return &operatorv1.RolloutStatus{}
	}
	release := r.GetRevision().GetRelease()
	wave, total := w.progress(r)
	m := &operatorv1.RolloutStatus{
		Revision: release.GetRevision(), State: string(StateNames[r.GetState()]),
		Wave: uint32(wave), Waves: uint32(total),
		Reason: r.GetReason(), Team: r.GetRevision().GetTeam(),
	}
	nodes := w.options.Presence.Nodes()
	if IsOpen(r) {
		m.Reason = w.waitingFor()
	} else if store.IsRolledBack(r) {
		stuck := stuckNodes(nodes, release, m.Team)
		m.Reason = strings.Join(slices.Concat([]string{m.Reason}, stuck, w.unrecordedNote()), "; ")
	}
	for _, n := range nodes {
		switch {
		case !n.Connected:
		case n.Serves(release):
			m.New++
		default:
			m.Old++
		}
	}
	return m
}

// waitingFor describes why the running rollout is not advancing.
func (w *Runner) waitingFor() string {
	reason, _ := w.waiting.Load().(string)
	diskErr := w.store.Replica.DiskError()
	if !w.options.Leadership.IsLeaderOrStandalone() {
		reason = "no leader; node comparison and automatic rollback are suspended"
	} else if diskErr != nil {
		reason = strings.TrimPrefix(reason+"; "+"the next wave cannot start", "; ")
	}
	if diskErr != nil {
		reason = strings.TrimPrefix(reason+"; "+diskErr.Error(), "; ")
	}
	return reason
}

// progress returns the current wave number, which is 0 before the first wave, and the total number of waves.
func (w *Runner) progress(r *storev1.Rollout) (wave, total int) {
	nodes := int(r.GetNodes())
	if nodes == 0 { // before the first wave, or stored by 0.2.0
		for _, n := range w.fleet.Nodes() {
			if n.Connected && !n.Status.GetDraining() && !slices.Contains(r.GetSkip(), n.Name) {
				nodes++
			}
		}
	}
	if r.GetState() == storev1.RolloutState_ROLLOUT_STATE_DONE {
		_, total = policyOf(r.GetSettings()).Progress(0, nodes)
		return total, total
	}
	return policyOf(r.GetSettings()).Progress(int(r.GetWave()), nodes)
}

// Change pauses, resumes, promotes or aborts the running rollout. It may return [ErrNoRollout].
func (w *Runner) Change(ctx context.Context, action operatorv1.RolloutAction) (*operatorv1.RolloutStatus, error) {
	return w.ChangeFor(ctx, "", action, nil)
}

// ChangeFor is like Change but takes a request ID. If team is set, ChangeFor ignores rollouts that belong to
// other owners.
func (w *Runner) ChangeFor(
	ctx context.Context, team string, action operatorv1.RolloutAction, request []byte,
) (*operatorv1.RolloutStatus, error) {
	// Confirming leadership requires a write, which fails on a full disk. An abort can skip the check, since
	// its write fails anyway if the rollout has changed.
	abort := action == operatorv1.RolloutAction_ROLLOUT_ACTION_ABORT
	if !abort || !w.options.Leadership.IsLeaderOrStandalone() {
		if err := w.options.Leadership.Confirm(ctx); err != nil {
			return nil, err
		}
	}
	if action == operatorv1.RolloutAction_ROLLOUT_ACTION_PROMOTE && w.options.Leadership.IsStandalone() && w.Running() != nil {
		if err := w.options.Presence.AwaitNodes(ctx); err != nil { // see endedBeforeRestart
			return nil, err
		}
	}
	if err := w.change(ctx, team, action, request); err != nil {
		return nil, err
	}
	status := w.Status()
	if abort && IsOpen(w.Latest()) { // the next leader has stored the abort, but the local store lags
		status.State, status.Reason = string(operatorv1.RolloutAborted), abortReason
	}
	return status, nil
}

func (w *Runner) change(ctx context.Context, team string, action operatorv1.RolloutAction, request []byte) error {
	w.changing.Lock()
	defer w.changing.Unlock()
	r := w.Running()
	if r == nil || action != operatorv1.RolloutAction_ROLLOUT_ACTION_ABORT && w.endedBeforeRestart(r) {
		return ErrNoRollout
	}
	if team != "" && r.GetRevision().GetTeam() != team {
		return fmt.Errorf("the rollout in progress is %w", teams.ErrOutsideGrant)
	}
	w.begin(r)
	wave, _ := w.progress(r)
	audit.Describe(ctx, "revision %d, wave %d", r.GetRevision().GetRelease().GetRevision(), wave)
	switch action {
	case operatorv1.RolloutAction_ROLLOUT_ACTION_PAUSE:
		w.waiting.Store("rollout is paused")
		return w.put(ctx, r, func(next *storev1.Rollout) { next.State = storev1.RolloutState_ROLLOUT_STATE_PAUSED })
	case operatorv1.RolloutAction_ROLLOUT_ACTION_RESUME:
		w.waiting.Store("")
		return w.put(ctx, r, func(next *storev1.Rollout) { next.State = storev1.RolloutState_ROLLOUT_STATE_RUNNING })
	case operatorv1.RolloutAction_ROLLOUT_ACTION_PROMOTE:
		return w.complete(ctx, r, "promoted by a user")
	case operatorv1.RolloutAction_ROLLOUT_ACTION_ABORT:
		return w.abort(ctx, r, request)
	}
	return fmt.Errorf("%w: unknown action %d", store.ErrInvalid, action)
}

// Note returns a status note that describes the running wave rollout, or "" if there is none.
func (w *Runner) Note() string {
	r := w.Running()
	if r == nil {
		return ""
	}
	s := w.Status()
	stage := fmt.Sprintf("wave %d of %d", s.GetWave(), s.GetWaves())
	if s.GetWave() == 0 {
		stage = "before the first wave"
	}
	return fmt.Sprintf("revision %d is being rolled out in waves: %d of %d nodes serve it, %s; "+
		"see pyservectl rollout status", s.GetRevision(), s.GetNew(), s.GetNew()+s.GetOld(), stage)
}

// Start stores a fully prepared revision as a wave rollout. r holds the settings, and is completed and stored. The
// caller must hold the rollout lock.
func (w *Runner) Start(ctx context.Context, p store.Proposal, r *storev1.Rollout) error {
	w.changing.Lock()
	defer w.changing.Unlock()
	if err := w.store.ArchiveRollout(audit.WithoutNote(ctx)); err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	parent := w.store.Active().Number
	staged, err := w.store.Stage(audit.WithoutNote(ctx), store.Proposal{Parent: parent, Bundle: p.Bundle, Document: p.Document})
	if err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	r.Revision = &storev1.Revision{
		Release: p.Release, Parent: parent, Author: p.Author, Message: p.Message, Created: timestamppb.New(w.options.Now()),
		Team: p.Team,
	}
	r.Staged, r.RequestId, r.State = staged, p.Request[:], storev1.RolloutState_ROLLOUT_STATE_RUNNING
	if err := w.store.PutRollout(ctx, r, w.Latest()); err != nil {
		return fmt.Errorf("failed to record the wave rollout (run pyservectl rollout status to see if it started): %w", err)
	}
	w.waiting.Store("measuring the baseline")
	w.logger.Info("started a wave rollout", "revision", p.Release.GetRevision(), "digest", p.Bundle.Digest().Short(),
		"author", p.Author)
	return nil
}
