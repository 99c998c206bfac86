package apply

import (
	"context"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
)

// Publish makes a parsed config the active revision of a cluster without teams. Unlike Apply, it has no guards and waits
// for no node, so a node that rejects the revision keeps its previous one.
func (r *Rollouts) Publish(ctx context.Context, author string, document []byte, resources *model.Resources) error {
	release, err := r.lock.Acquire(ctx)
	if err != nil {
		return err
	}
	defer release()
	own := &teams.Config{Document: document, Resources: resources, Parent: r.revisions.activeNumber()}
	next, err := encodeRevision("", teams.State{"": own}, resources)
	if err != nil {
		return err
	}
	if active := r.store.Active(); active != nil {
		if active.Bundle.Digest() == next.bundle.Digest() && !r.revisions.addsSecrets(resources) {
			r.activator.FollowStore() // an earlier call may have failed after its write
			return nil
		}
		next.bundle = next.bundle.ShareBodies(active.Bundle)
	}
	next.author = author
	epoch, number := r.epochs.nextRelease()
	target := &fleet.Target{Release: bundle.Sign(r.ca.ReleaseKey(), epoch, number, next.bundle.Digest()), Bundle: next.bundle}
	r.fleet.Propose(target) // the nodes compile the revision while it is being stored
	conflict, err := r.activator.commitToStore(ctx, target, next)
	if conflict {
		err = store.ErrConflict
	}
	if err != nil {
		r.fleet.Withdraw(target)
		return err
	}
	r.activator.activated(ctx, target, next)
	return nil
}
