package agent

import (
	"errors"
	"fmt"
	"syscall"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// offer is a bundle that is being received.
type offer struct {
	head             *fleetv1.Offer
	parts            []*fleetv1.OfferPart
	removed, changed int // number of resources in the parts
	size             int // total bytes of names and bodies
}

// delta merges the offer's parts into a bundle delta and frees the parts.
func (o *offer) delta() bundle.Delta {
	d := bundle.Delta{Removed: make([]bundle.Key, 0, o.removed), Upserted: make([]bundle.Resource, 0, o.changed)}
	var pace bundle.Pace
	var kind model.Kind
	keyOf := func(k, name string) bundle.Key {
		pace.Step()
		if k != string(kind) {
			kind = model.Kind(k)
		}
		return bundle.Key{Kind: kind, Name: name} // resources of one kind share the string
	}
	for i, part := range o.parts {
		for _, r := range part.GetRemoved() {
			d.Removed = append(d.Removed, keyOf(r.GetKind(), r.GetName()))
		}
		for _, r := range part.GetUpserted() {
			d.Upserted = append(d.Upserted, bundle.Resource{Key: keyOf(r.GetKind(), r.GetName()), Body: r.GetBody()})
		}
		o.parts[i] = nil
	}
	return d
}

// prepared is a candidate awaiting Commit.
type prepared struct {
	nonce uint64 // the offer's nonce
	candidate
}

// discard drops the current offer and the prepared candidate.
func (s *session) discard() {
	s.offer = nil
	s.stopDownload()
	s.discardPrepared()
}

// discardPrepared drops the prepared candidate. Any goroutine that holds Agent.mu may call it.
func (s *session) discardPrepared() {
	if s.prepared == nil {
		return
	}
	s.agent.options.Node.Discard(s.prepared.generation)
	s.prepared.staged.Discard()
	s.prepared = nil
}

// addPart adds a part to the offer, and prepares the bundle after the last part.
func (s *session) addPart(m *fleetv1.OfferPart) error {
	o := s.offer
	if o == nil || o.head.GetNonce() != m.GetNonce() {
		return nil // the offer was replaced by a newer one
	}
	// Parts are merged only after the last one arrives, because receiving and merging concurrently could starve
	// requests on a two-core machine.
	o.parts = append(o.parts, m)
	o.removed, o.changed = o.removed+len(m.GetRemoved()), o.changed+len(m.GetUpserted())
	for _, r := range m.GetRemoved() {
		o.size += len(r.GetName())
	}
	for _, r := range m.GetUpserted() {
		o.size += len(r.GetName()) + len(r.GetBody())
	}
	if o.size > bundle.MaxBytes || o.changed+o.removed > 2*bundle.MaxResources {
		s.offer = nil
		return s.refuse(m.GetNonce(), o.head.GetRelease(),
			refusal("", fmt.Errorf("bundle exceeds %d MiB", bundle.MaxBytes>>20)))
	}
	if !m.GetLast() {
		return nil
	}
	s.offer = nil
	return s.prepare(o)
}

func (s *session) prepare(o *offer) error {
	nonce, release := o.head.GetNonce(), o.head.GetRelease()
	b, err := s.assemble(o)
	switch {
	case err != nil && len(o.head.GetBaseDigest()) > 0 && !errors.Is(err, bundle.ErrSignature):
		return s.stream.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_NeedFull{
			NeedFull: &fleetv1.NeedFull{Nonce: nonce, Reason: sanitize(err.Error())},
		}})
	case err != nil: // a full bundle would have the same problem
		return s.refuse(nonce, release, refusal("", err))
	}
	ids := b.Sites()
	if len(ids) == 0 {
		s.agent.sites.wanted.Store(nil)
		return s.prepareBundle(o, b)
	}
	s.startDownload(nonce, ids, func(err error) error {
		if err != nil {
			return s.refuse(nonce, release, refusal("files.dir", err))
		}
		return s.prepareBundle(o, b)
	})
	return nil
}

// prepareBundle prepares an offer's bundle. The bundle's sites must already be in the site store.
func (s *session) prepareBundle(o *offer, b *bundle.Bundle) error {
	nonce, release := o.head.GetNonce(), o.head.GetRelease()
	ready, refusals := s.agent.prepare(release, b, o.head.GetRollback())
	if refusals != nil && s.agent.options.Node.Stopping() {
		// The bundle was rejected only because the node is shutting down, so report the shutdown first. Older
		// control nodes infer the shutdown from the rejection.
		if err := s.sendStatus(false); err != nil {
			return err
		}
		return s.sendPrepared(nonce, refusals)
	}
	if refusals != nil {
		return s.refuse(nonce, release, refusals)
	}
	s.agent.refusals = nil
	s.agent.refused.Store(false)
	s.prepared = &prepared{nonce, *ready}
	return s.sendPrepared(nonce, nil)
}

// withDiskHint adds a hint to a disk-full error.
func withDiskHint(err error) error {
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return fmt.Errorf("%w; free disk space and apply again", err)
	}
	return err
}

func (s *session) refuse(nonce uint64, release *fleetv1.Release, refusals []*fleetv1.Refusal) error {
	s.agent.reportRefusals(release, "cannot serve the offered bundle", refusals)
	s.agent.refused.Store(true)
	return s.sendPrepared(nonce, refusals)
}

// RefusedOffer reports whether the node has refused the latest bundle from a control node.
func (a *Agent) RefusedOffer() bool { return a.refused.Load() }

// assemble builds the offered bundle and verifies its signature.
func (s *session) assemble(o *offer) (*bundle.Bundle, error) {
	delta := o.delta()
	if raw := o.head.GetBaseDigest(); len(raw) > 0 {
		base, err := bundle.ParseDigest(raw)
		if err != nil {
			return nil, err
		}
		delta.Base = base
	}
	b, err := delta.Apply(s.agent.appliedBundle)
	if err != nil {
		return nil, err
	}
	return b, bundle.Verify(s.agent.identity.Load().ReleaseKeys(), o.head.GetRelease(), b)
}

func (s *session) sendPrepared(nonce uint64, refusals []*fleetv1.Refusal) error {
	return s.stream.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_Prepared{
		Prepared: &fleetv1.Prepared{Nonce: nonce, Refusals: refusals},
	}})
}

// commit activates the prepared candidate.
func (s *session) commit(nonce uint64) error {
	p, a := s.prepared, s.agent
	if p == nil || p.nonce != nonce {
		return nil
	}
	s.prepared = nil
	if !a.serve(&p.candidate) { // the node is stopping; report that before the result
		if err := s.sendStatus(false); err != nil {
			return err
		}
		return s.committed(nonce, a.applied())
	}
	a.sourcePeer = ""
	// Send Status first: the apply command returns as soon as Committed arrives, and a subsequent status query
	// must see the new state.
	if err := s.sendStatus(true); err != nil {
		return err
	}
	return s.committed(nonce, p.release)
}

func (s *session) committed(nonce uint64, applied *fleetv1.Release) error {
	return s.stream.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_Committed{
		Committed: &fleetv1.Committed{Nonce: nonce, Applied: applied},
	}})
}
