package apply

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/pyserve/pyserve/control/apply/waves"
	"github.com/pyserve/pyserve/control/keyring"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// Activator stores a prepared revision as the active revision and instructs the nodes to commit it. This is
// the last step of both rollout strategies.
type Activator struct {
	store        *store.Store
	fleet        *fleet.Fleet
	revisions    *Revisions
	epochs       *Epochs
	outOfService *OutOfService
	log          *revisionLog
	logger       *slog.Logger
}

// NewActivator returns an Activator and records the named control node's start in the journal.
func NewActivator(o Options, name string, r *Revisions, e *Epochs, out *OutOfService, w *waves.Tracker) *Activator {
	log := &revisionLog{journal: o.Journal, inWaves: w.HasEpoch, onlyResigns: func() bool {
		ring, err := o.Store.ReleaseKeys()
		return err == nil && ring != nil && ring.Stage == keyring.Use
	}}
	log.start(name, o.Store.Active())
	return &Activator{store: o.Store, fleet: o.Fleet, revisions: r, epochs: e, outOfService: out, log: log, logger: o.Logger}
}

// commitToStore stores the target's revision. conflict is true if the store rejected the commit with
// [store.ErrConflict]. commitToStore ignores cancellation of ctx, so that a client disconnect does not leave the
// outcome unknown.
func (a *Activator) commitToStore(ctx context.Context, target *fleet.Target, next nextRevision) (conflict bool, err error) {
	ctx = context.WithoutCancel(ctx)
	// Starting the epoch and committing the revision are separate writes. A crash between them leaves the
	// previous revision active in the new epoch, so nodes revert to that revision until the next apply.
	epoch, revision := target.Release.GetEpoch(), target.Release.GetRevision()
	if current, _ := a.store.Next(); epoch != current {
		if err := a.epochs.Begin(ctx, epoch); err != nil {
			return false, fmt.Errorf("nothing was changed: %w", err)
		}
	}
	if err := a.revisions.secrets.keep(ctx, next.resources.ControlSecrets); err != nil {
		return false, fmt.Errorf("nothing was changed: %w", err)
	}
	renamed, err := a.outOfService.closeSuccessors(ctx, next.resources)
	if err != nil {
		return false, fmt.Errorf("nothing was changed: %w", err)
	}
	_, err = a.store.Commit(ctx, store.Proposal{
		Release: target.Release, Parent: a.revisions.activeNumber(), Bundle: next.bundle, Document: next.document,
		Author: next.author, Message: next.message, Request: next.request, Team: next.team,
		Restores: next.restores,
	})
	if errors.Is(err, store.ErrConflict) {
		return true, nil
	}
	if err != nil {
		return false, fmt.Errorf("commit revision %d (run pyservectl status to see whether it was stored): %w", revision, err)
	}
	if err := a.outOfService.ReleaseNames(ctx, renamed); err != nil {
		a.logger.Warn("route inherits maintenance mode from a renamed route", "error", err)
	}
	return false, nil
}

// activated instructs the nodes to commit a stored revision.
func (a *Activator) activated(ctx context.Context, target *fleet.Target, next nextRevision) {
	a.fleet.SetTarget(target)
	a.revisions.cacheActive(next, target)
	a.revisions.secrets.removeUnused(context.WithoutCancel(ctx))
	a.log.activated(a.store.Active())
}

// FollowStore sets the fleet's target to the active revision.
func (a *Activator) FollowStore() {
	if active := a.store.Active(); active != nil {
		a.fleet.SetTarget(&fleet.Target{Release: active.Release, Bundle: active.Bundle})
		a.log.activated(active)
	}
}

// Activate activates a rollout's revision.
func (a *Activator) Activate(ctx context.Context, m *storev1.Rollout, target *fleet.Target, document []byte) error {
	request, err := store.ParseRequestID(m.GetRequestId())
	if err != nil {
		return err
	}
	decoded, err := a.revisions.decode(&store.Snapshot{
		Revision: store.Revision{Number: target.Release.GetRevision(), Parent: m.GetRevision().GetParent()},
		Bundle:   target.Bundle, Document: document,
	})
	if err != nil {
		return err
	}
	next := nextRevision{
		resources: decoded.resources, bundle: target.Bundle, document: document, author: m.GetRevision().GetAuthor(),
		message: m.GetRevision().GetMessage(), request: request, team: m.GetRevision().GetTeam(), state: decoded.state,
	}
	if conflict, err := a.commitToStore(ctx, target, next); conflict || err != nil {
		return errors.Join(err, ctx.Err())
	}
	a.activated(ctx, target, next)
	return nil
}
