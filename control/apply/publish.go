package apply

import (
	"context"
	"maps"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
)

// The config files of published revisions are kept for maxPublishedItems routes and certificates in
// total, but for at least minPublished revisions.
const maxPublishedItems, minPublished = 100_000, 10

// publication is the state of [Rollouts.Publish]. It is immutable.
type publication struct {
	digest    bundle.Digest
	resources *model.Resources // of the newest revision, which may not be stored yet
	// documents has the functions that generate the config files of recent revisions. Storing the
	// files would cost more than the rest of a change.
	documents map[uint64]func() []byte
}

// Publish makes resources the active revision of a cluster without teams. Unlike Apply, it has no
// guards and waits for no node, so a node that rejects the revision keeps its previous one.
//
// It encodes only the messages that resources does not share with the previous call. document
// returns the equivalent config file, and is called only when an operator needs it.
func (r *Rollouts) Publish(
	ctx context.Context, author string, document func() []byte, resources *model.Resources,
) error {
	release, err := r.lock.Acquire(ctx)
	if err != nil {
		return err
	}
	defer release()

	active, last := r.store.Active(), r.revisions.published.Load()
	next := nextRevision{author: author, resources: resources, state: publishedState(resources)}
	if active != nil && last != nil && active.Digest == last.digest {
		next.bundle, err = active.Bundle.Update(last.resources, resources)
	} else {
		next.bundle, err = bundle.Encode(resources)
	}
	if err != nil {
		return err
	}
	digest := next.bundle.Digest()
	if active != nil && active.Digest == digest && !r.revisions.addsSecrets(resources) {
		r.activator.FollowStore() // an earlier call may have failed after its write
		return nil
	}

	epoch, number := r.epochs.nextRelease()
	kept := max(minPublished, maxPublishedItems/(1+len(resources.Routes)+len(resources.Certificates)))
	documents := last.documentsAfter(number - min(number, uint64(kept), store.MaxFullRevisions))
	documents[number] = document
	r.revisions.published.Store(&publication{digest, resources, documents})

	target := &fleet.Target{Release: bundle.Sign(r.ca.ReleaseKey(), epoch, number, digest)}
	conflict, err := r.activator.commitToStore(ctx, target, next)
	if conflict {
		err = store.ErrConflict
	}
	if err != nil {
		return err
	}
	target.Bundle = r.store.Active().Bundle // next.bundle would be a second copy
	r.activator.activated(ctx, target, next)
	return nil
}

func publishedState(resources *model.Resources) teams.State {
	return teams.State{"": {Resources: resources}}
}

// documentsAfter returns a copy of the documents that are newer than a revision. p may be nil.
func (p *publication) documentsAfter(revision uint64) map[uint64]func() []byte {
	if p == nil {
		return map[uint64]func() []byte{}
	}
	documents := maps.Clone(p.documents)
	maps.DeleteFunc(documents, func(number uint64, _ func() []byte) bool { return number <= revision })
	return documents
}

// hasDocument reports whether the config file of a revision in the store is available.
func (r *Revisions) hasDocument(number uint64) bool {
	p := r.published.Load()
	return p == nil || p.documents[number] != nil
}

// document returns the config file of a revision.
func (r *Revisions) document(revision *store.Snapshot) ([]byte, error) {
	p := r.published.Load()
	switch {
	case p == nil:
		return revision.Document, nil
	case p.documents[revision.Number] == nil:
		return nil, tooOld(revision.Number)
	}
	return p.documents[revision.Number](), nil
}
