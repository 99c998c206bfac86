package apply

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/control/apply/waves"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// firstEpoch is the epoch of a new store.
const firstEpoch = 1

// Epochs starts a new epoch when nodes may be serving revisions that this control node has lost. A node
// follows a release from a higher epoch regardless of its revision number.
type Epochs struct {
	options    Options
	store      *store.Store
	fleet      *fleet.Fleet
	ca         *identity.CA
	leadership *replication.Leadership
	begun      atomic.Uint64 // the last epoch started by this process, or zero
}

// NewEpochs returns an Epochs.
func NewEpochs(o Options) *Epochs {
	return &Epochs{options: o, store: o.Store, fleet: o.Fleet, ca: o.CA, leadership: o.Leadership}
}

// NewestServed returns the newest release that a node serves, or nil. It ignores releases without a valid signature.
func (e *Epochs) NewestServed() *fleetv1.Release {
	var newest *fleetv1.Release
	keys := e.ca.PublicReleaseKeys()
	for _, n := range e.fleet.Nodes() {
		if newest != nil && !n.IsNewerThan(newest) || n.Applied == nil {
			continue
		}
		if _, err := bundle.VerifyRelease(keys, n.Applied); err == nil {
			newest = n.Applied
		}
	}
	return newest
}

// Next returns an epoch higher than all known epochs.
func (e *Epochs) Next() uint64 {
	current, _ := e.store.Next()
	return store.EpochAfter(max(current, e.newestKnown()), e.options.Now())
}

// newestKnown returns the newest epoch that a node serves, or may serve because of a wave rollout.
func (e *Epochs) newestKnown() uint64 {
	r, err := e.store.Rollout()
	if err != nil {
		e.options.Logger.Error("cannot read the epoch of the latest wave rollout", "error", err)
	}
	newest := max(e.NewestServed().GetEpoch(), r.GetRevision().GetRelease().GetEpoch())
	if target := e.fleet.Target(); target != nil { // ahead of the store during an unrecorded rollback
		newest = max(newest, target.Release.GetEpoch())
	}
	return newest
}

// Sign returns a signed release for revision in the given epoch.
func (e *Epochs) Sign(epoch uint64, revision *store.Snapshot) *fleetv1.Release {
	return bundle.Sign(e.ca.ReleaseKey(), epoch, revision.Number, revision.Bundle.Digest())
}

// Begin starts an epoch with the active revision, which all nodes then follow.
func (e *Epochs) Begin(ctx context.Context, epoch uint64) error {
	if err := e.store.RaiseEpoch(ctx, epoch, e.Sign); err != nil {
		return err
	}
	e.begun.Store(epoch)
	return nil
}

// Restore merges a backup into the store and starts an epoch with its revision.
func (e *Epochs) Restore(ctx context.Context, r *store.Restoration) (epoch uint64, err error) {
	if err := e.store.Restore(ctx, r, e.newestKnown(), e.Sign); err != nil {
		return 0, err
	}
	epoch, _ = e.store.Next()
	e.begun.Store(epoch)
	return epoch, nil
}

// BeginAtStart starts an epoch if this control node may lack the latest revisions, because it was started
// with --force-single or its store is new. A new store can belong to an existing cluster whose identity files
// were kept.
func (e *Epochs) BeginAtStart(ctx context.Context, forceSingle bool) error {
	if forceSingle {
		for _, lost := range e.store.Replica.OtherServers() {
			if err := e.store.Membership.RemoveServerRecord(ctx, lost.ID); err != nil {
				return err
			}
		}
		return e.Begin(ctx, e.Next())
	}
	epoch, revision := e.store.Next()
	if epoch > firstEpoch || revision > 1 || e.leadership.Replicated() || !e.store.IsLeader() {
		return nil
	}
	return e.Begin(ctx, e.Next())
}

// nextRelease returns the next revision's epoch and number. If a node serves a lost revision, it returns a
// new epoch, which supersedes that revision.
func (e *Epochs) nextRelease() (epoch, revision uint64) {
	epoch, revision = e.store.Next()
	if served := e.NewestServed(); fleet.Newer(served, &fleetv1.Release{Epoch: epoch, Revision: revision - 1}) {
		epoch = e.Next()
	}
	return epoch, revision
}

// supersedeServed starts a new epoch with the active revision if a node serves a release that is newer than the
// store's active release. The caller must hold the rollout lock.
func (e *Epochs) supersedeServed(ctx context.Context) error {
	active := e.store.Active()
	if active == nil || !fleet.Newer(e.NewestServed(), active.Release) {
		return nil
	}
	if err := e.Begin(ctx, e.Next()); err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	return nil
}

// servedTooNew reports whether a node serves an epoch that supersedes this process's epoch only because a clock
// was wrong. It returns false if the served epoch started after this process's epoch and before now: such an
// epoch belongs to another control node, and an operator must choose between the two epochs, unless Options.Managed is set.
func (e *Epochs) servedTooNew() bool {
	active := e.store.Active()
	if active == nil || e.begun.Load() != active.Release.GetEpoch() {
		return false
	}
	if r, err := e.store.Rollout(); err != nil || waves.IsOpen(r) { // an open rollout's revision has a later epoch
		return false
	}
	served := e.NewestServed()
	if !fleet.Newer(served, active.Release) {
		return false
	}
	if target := e.fleet.Target(); target != nil && !fleet.Newer(served, target.Release) {
		return false // our own unrecorded rollback, whose epoch is about to be stored
	}
	later := store.EpochBeganLater(served.GetEpoch(), active.Release.GetEpoch())
	return e.options.Managed || !later || served.GetEpoch() >= store.EpochAt(e.options.Now())
}

// FixFutureEpoch supersedes an epoch that resulted from a wrong clock; see servedTooNew. It is a no-op during
// an apply, which supersedes the epoch itself.
func (e *Epochs) FixFutureEpoch(ctx context.Context) {
	if !e.servedTooNew() {
		return
	}
	release, ok := e.options.Lock.TryAcquire()
	if !ok {
		return
	}
	defer release()
	if !e.store.IsLeader() {
		return
	}
	e.options.Logger.Warn("node serves a future epoch, caused by clock skew; starting a higher epoch",
		"epoch", e.NewestServed().GetEpoch())
	if err := e.supersedeServed(ctx); err != nil {
		e.options.Logger.Error("cannot start a higher epoch; retrying", "error", err)
	}
}
