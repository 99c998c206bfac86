package apply

import (
	"cmp"
	"context"
	"fmt"

	"github.com/pyserve/pyserve/control/apply/waves"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/store"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

func watchState(m *storev1.Watch) operatorv1.RolloutState {
	switch m.GetState() {
	case watchRunning:
		return operatorv1.RolloutWatching
	case watchRegressed:
		return operatorv1.RolloutRegressed
	}
	return waves.StateNames[m.GetState()]
}

func (w *Watches) status(m *storev1.Watch) *operatorv1.RolloutStatus {
	s := &operatorv1.RolloutStatus{
		Revision: m.GetRevision(), Team: m.GetTeam(), Watch: true, State: string(watchState(m)), Reason: m.GetReason(),
		Route: m.GetRoute(), LockedOut: m.GetLockedOut(), LockedOutSince: m.GetLockedOutSince(),
	}
	if m.GetState() == watchDone {
		s.UnprovenUntil = m.GetUnprovenUntil()
	}
	if progress, ok := w.progress.Load(string(m.GetRollbackId())); ok && m.GetState() == watchRunning {
		s.Reason = progress.(string)
	} else if m.GetState() == watchRunning {
		s.Reason = m.GetDuration().AsDuration().String() + " left"
	}
	kept := isOpen(m) || m.GetState() == watchDone
	for _, n := range w.options.Fleet.Nodes() {
		switch serves := n.Applied.GetRevision(); {
		case !n.Connected:
		case serves == m.GetRevision(), serves > m.GetRevision() && kept:
			s.New++
		default:
			s.Old++
		}
	}
	return s
}

// List returns the status of each owner's latest watch, unless its revision is not active yet.
func (w *Watches) List() (list []*operatorv1.RolloutStatus) {
	for _, m := range w.all() {
		if revision, _ := w.revisionOf(m); revision.Number != 0 {
			list = append(list, w.status(m))
		}
	}
	return list
}

// Status returns the wave rollout or watch that concerns a team, or the cluster's owner if team is empty: the
// caller's own if that is open, else another open one, else the caller's own if that is unproven or locks
// clients out, else the latest. A team sees no other owner's watch.
func (w *Watches) Status(team string) *operatorv1.RolloutStatus {
	inWaves := w.rollouts.waves.Status()
	rank := func(s *operatorv1.RolloutStatus) int {
		running := s.RolloutState().IsOpen() || s.RolloutState() == operatorv1.RolloutWatching
		switch {
		case s.GetTeam() == team && (running || s.RolloutState() == operatorv1.RolloutRegressed):
			return 3
		case running:
			return 2
		case s.GetTeam() != team || inWaves.GetTeam() == team && inWaves.GetRevision() > s.GetRevision():
		case s.GetUnprovenUntil() != nil || len(s.GetLockedOut()) > 0:
			return 1
		}
		return 0
	}
	best := inWaves
	for _, s := range w.List() {
		if s.GetRevision() == inWaves.GetRevision() {
			s.Wave, s.Waves = inWaves.GetWave(), inWaves.GetWaves()
		}
		if (team == "" || s.GetTeam() == team) &&
			cmp.Or(cmp.Compare(rank(s), rank(best)), cmp.Compare(s.GetRevision(), best.GetRevision())) >= 0 {
			best = s
		}
	}
	return best
}

// Change applies an action to the wave rollout or watch that Status returns. Promoting waves also skips their watch.
func (w *Watches) Change(
	ctx context.Context, author, team string, action operatorv1.RolloutAction,
) (*operatorv1.RolloutStatus, error) {
	promote := action == operatorv1.RolloutAction_ROLLOUT_ACTION_PROMOTE
	s := w.Status(team)
	if s.GetWatch() && (promote || action == operatorv1.RolloutAction_ROLLOUT_ACTION_ABORT) {
		// A team's watch that is done can stay open for a long time, so the cluster's owner must name the team.
		if s.GetTeam() != team && isExtended(w.of(s.GetTeam())) {
			return nil, fmt.Errorf("%w: revision %d belongs to a team; to act on it, add --team %s",
				store.ErrInvalid, s.GetRevision(), s.GetTeam())
		}
		return w.change(ctx, author, s, promote)
	}
	s, err := w.rollouts.waves.ChangeFor(ctx, team, action, nil)
	if m := w.of(s.GetTeam()); err == nil && promote && isOpen(m) && m.GetRevision() == s.GetRevision() {
		_, err = w.change(audit.WithoutNote(ctx), author, s, true)
	}
	return s, err
}

// change promotes or aborts the watch of a revision.
func (w *Watches) change(
	ctx context.Context, author string, s *operatorv1.RolloutStatus, promote bool,
) (*operatorv1.RolloutStatus, error) {
	select {
	case w.stepping <- struct{}{}:
		defer func() { <-w.stepping }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	m := w.of(s.GetTeam())
	if _, latest := w.revisionOf(m); !latest && !promote || !isOpen(m) || m.GetRevision() != s.GetRevision() {
		return nil, waves.ErrNoRollout
	}
	audit.Describe(ctx, "the watch of revision %d", m.GetRevision())
	next := ended(m, watchDone, promotedReason)
	if !promote {
		message := fmt.Sprintf("rollback: a user aborted the watch of revision %d", m.GetRevision())
		refusal, err := w.rollBack(ctx, m, author, message, false)
		if err != nil {
			return nil, err
		}
		if refusal != "" {
			return nil, fmt.Errorf("%w: cannot roll back: %s", store.ErrInvalid, refusal)
		}
		ctx, next = audit.WithoutNote(ctx), ended(m, storev1.RolloutState_ROLLOUT_STATE_ABORTED, "a user aborted the rollout")
	}
	if err := w.store(ctx, next, m); err != nil {
		return nil, err
	}
	return w.status(next), nil
}
