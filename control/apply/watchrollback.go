package apply

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/judge"
	"github.com/pyserve/pyserve/control/store"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// react rolls back a revision that has regressed, or reports why it cannot.
func (w *Watches) react(ctx context.Context, m *storev1.Watch, r *runningWatch, result judge.Result) error {
	if obstacle := r.Obstacle(result); obstacle != nil {
		return w.regress(ctx, m, result,
			"that would remove an access restriction, because it "+describeOpening(*obstacle))
	}

	reason, subject := visible.Short(result.Reason, maxReason), fmt.Sprintf("revision %d was", m.GetRevision())
	if inherited := m.GetInherited(); len(inherited) > 0 {
		numbers := strings.ReplaceAll(strings.Trim(fmt.Sprint(inherited), "[]"), " ", ", ")
		subject = fmt.Sprintf("revisions %s and %d were", numbers, m.GetRevision())
	}
	audited, _ := audit.Begin(ctx, w.options.Name, identity.RoleControl.String(), "", "Rollback")
	message := fmt.Sprintf("automatic rollback: %s rolled back: %s", subject, reason)
	refusal, err := w.rollBack(audited, m, w.options.Name, message, true)

	switch _, latest := w.revisionOf(m); {
	case errors.Is(err, errWavesRunning):
		w.progress.Store(r.id, reason+"; the rollback waits for another owner's waves")
		return nil
	case err != nil:
		return err
	case refusal == "" && len(m.GetInherited()) > 0:
		return w.end(ctx, m, watchRolledBack, reason+"; "+subject+" rolled back")
	case refusal == "":
		return w.end(ctx, m, watchRolledBack, reason)
	case !latest:
		return w.endSuperseded(ctx, m)
	}
	return w.regress(ctx, m, result, refusal)
}

// regress records a regression that is not rolled back.
func (w *Watches) regress(ctx context.Context, m *storev1.Watch, result judge.Result, refusal string) error {
	next := ended(m, watchRegressed, visible.Short(result.Reason, maxReason)+"; not rolled back: "+refusal)
	next.Route, next.RegressedUnder = result.Route, w.latestOf(m.GetTeam())
	return w.store(ctx, next, m)
}

var errWavesRunning = fmt.Errorf("%w: another revision is being rolled out in waves; try again afterwards", store.ErrInvalid)

// rollBack restores the owner's config from before a watch's revision. refusal is non-empty if nothing was changed.
func (w *Watches) rollBack(
	ctx context.Context, m *storev1.Watch, author, message string, automatic bool,
) (refusal string, err error) {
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
	if automatic {
		op.restores = m.GetParent()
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
