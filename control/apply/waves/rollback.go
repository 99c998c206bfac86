package waves

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// end records the end of the rollout and reverts the nodes to the active revision. A standalone control node
// reverts them even if the write fails. If ctx has no audit note, the audit entry is attributed to this
// control node.
func (w *Runner) end(ctx context.Context, r *storev1.Rollout, state storev1.RolloutState, reason string) error {
	next := proto.CloneOf(r)
	next.State, next.Reason = state, reason
	return w.endAs(ctx, r, next)
}

const abortReason = "a user aborted the rollout"

// abort ends the rollout at an operator's request. request is the call's idempotency key, if any.
func (w *Runner) abort(ctx context.Context, r *storev1.Rollout, request []byte) error {
	next := proto.CloneOf(r)
	next.State, next.Reason, next.AbortedBy = storev1.RolloutState_ROLLOUT_STATE_ABORTED, abortReason, request
	return w.endAs(ctx, r, next)
}

// endAs is like end but takes the rollout's final state in next.
func (w *Runner) endAs(ctx context.Context, r, next *storev1.Rollout) error {
	number, active, reason := r.GetRevision().GetRelease().GetRevision(), w.store.Active().Number, next.GetReason()
	if audit.FromContext(ctx) == nil {
		ctx, _ = audit.Begin(ctx, w.options.Name, identity.RoleControl.String(), "", "EndRollout")
		wave, _ := w.progress(r)
		audit.Describe(ctx, "revision %d, wave %d: nodes return to revision %d: %s", number, wave, active, reason)
	}
	err := w.store.Replica.DiskError()
	if err == nil || !w.AbortsWithoutLeader() { // otherwise the write would only wait for a leader
		err = w.store.PutRollout(ctx, next, r)
	}
	if err != nil && !w.rollBackUnrecorded(ctx, next, err) {
		return err
	}
	w.options.Journal.AddFor(r.GetRevision().GetTeam(), journal.RolloutEnded, journal.Revision(number),
		fmt.Sprintf("rolling back to revision %d: %s", active, reason))
	w.logger.Warn("wave rollout aborted; rolling back to the active revision", "revision", number, "reason", reason)
	if err != nil || !w.options.Leadership.IsLeaderOrStandalone() { // recordEnd or the next leader does the rest
		return nil
	}
	return w.rollBackNodes(ctx, next)
}

// rollBackNodes re-signs the active revision in an epoch after the rollout's, so that all nodes revert to it,
// even those that are disconnected.
func (w *Runner) rollBackNodes(ctx context.Context, r *storev1.Rollout) error {
	if !w.settled(r) {
		epoch := w.options.Epochs.Next()
		w.rollbackEpoch.Store(epoch)
		if err := w.options.Epochs.Begin(context.WithoutCancel(ctx), epoch); err != nil {
			if w.rollBackUnrecorded(ctx, r, err) || !w.options.Leadership.IsLeaderOrStandalone() {
				return nil
			}
			return fmt.Errorf("roll back nodes to the active revision: %w", err)
		}
		w.unrecorded.Store(nil)
		w.FollowStore()
		w.options.Activator.FollowStore()
	}
	if err := w.store.ArchiveRollout(audit.WithoutNote(ctx)); err != nil { // retried when the next rollout starts
		w.logger.Warn("backups do not include the rolled-back revision yet",
			"revision", r.GetRevision().GetRelease().GetRevision(), "error", err)
	}
	return nil
}

// unrecordedEnd is a rollback that was applied to the nodes but could not be written to the store.
type unrecordedEnd struct {
	rollout *storev1.Rollout
	release *fleetv1.Release // the active revision, in an epoch unknown to the store
	ctx     context.Context  // carries the audit entry
}

// AbortsWithoutLeader reports whether this control node can abort a running rollout despite not being the
// leader.
func (w *Runner) AbortsWithoutLeader() bool {
	return !w.store.IsLeader() && w.options.Leadership.IsStandalone() && w.Running() != nil
}

// rollBackUnrecorded reverts the nodes to the active revision without recording the rollback, after a store
// write has failed with the error cause. It returns false if that is unsafe because another control node could
// complete the rollout in the meantime.
func (w *Runner) rollBackUnrecorded(ctx context.Context, ended *storev1.Rollout, cause error) bool {
	if !w.options.Leadership.IsStandalone() || ctx.Err() != nil || errors.Is(cause, store.ErrConflict) {
		return false
	}
	if w.unrecorded.Load() != nil {
		return true
	}
	active := w.store.Active()
	release := w.options.Epochs.Sign(w.options.Epochs.Next(), active)
	audit.Skip(ctx) // recordEnd stores the entry
	w.unrecorded.Store(&unrecordedEnd{ended, release, context.WithoutCancel(ctx)})
	w.fleet.SetTarget(&fleet.Target{Release: release, Bundle: active.Bundle})
	w.fleet.DropCandidate()
	w.logger.Warn("rolling back nodes; the rollback will be recorded when writes resume", "error", cause)
	return true
}

// recordEnd stores the unrecorded rollback once the store accepts writes again.
func (w *Runner) recordEnd() error {
	if !w.store.IsLeader() {
		return nil
	}
	u := w.unrecorded.Load()
	stored, err := w.store.Rollout()
	if err == nil && IsOpen(stored) {
		err = w.store.PutRollout(u.ctx, u.rollout, stored)
	}
	if err != nil {
		return err
	}
	return w.rollBackNodes(u.ctx, u.rollout)
}

// unrecordedNote returns a status note if the end of the rollout has not been stored yet.
func (w *Runner) unrecordedNote() []string {
	if err := w.store.Replica.DiskError(); err != nil && w.unrecorded.Load() != nil {
		return []string{"rollback not recorded yet: " + err.Error()}
	}
	return nil
}

// lostReason is the reason recorded when endedBeforeRestart reports true.
const lostReason = "the control node rolled back the nodes, and restarted before it could record why"

// endedBeforeRestart reports whether an earlier process rolled back a rollout that the store still lists as
// running. This is the case if a node serves the active revision in a later epoch than the rollout's.
func (w *Runner) endedBeforeRestart(r *storev1.Rollout) bool {
	served, active := w.options.Epochs.NewestServed(), w.store.Active().Release
	return served.GetEpoch() > r.GetRevision().GetRelease().GetEpoch() &&
		served.GetRevision() == active.GetRevision() && string(served.GetDigest()) == string(active.GetDigest())
}

// maxStuckNodes is the maximum number of nodes that stuckNodes lists.
const maxStuckNodes = 3

// stuckNodes describes the nodes that still serve a rolled-back release because they are disconnected or
// rejected the rollback.
func stuckNodes(nodes []fleet.Node, release *fleetv1.Release, team string) (notes []string) {
	for _, n := range nodes {
		switch {
		case !n.Serves(release) || n.Left:
		case !n.Connected:
			notes = append(notes, fmt.Sprintf("node %s is disconnected and may still serve the revision", n.Name))
		case n.Rejected && team != "": // the reason may name another owner's route
			notes = append(notes, fmt.Sprintf("node %s rejected the rollback and still serves the revision", n.Name))
		case n.Rejected:
			notes = append(notes, fmt.Sprintf("node %s rejected the rollback and still serves the revision: %s",
				n.Name, n.Reason()))
		}
	}
	if more := len(notes) - maxStuckNodes; more > 0 {
		return append(notes[:maxStuckNodes], fmt.Sprintf("and %d more; see pyservectl status", more))
	}
	return notes
}
