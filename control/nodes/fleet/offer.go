package fleet

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/control/apply/rollout"
	"github.com/pyserve/pyserve/control/journal"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// partBytes is the target size of an OfferPart. A node decodes a part of this size in under a millisecond, so
// decoding need not yield to request handling.
const partBytes = 64 << 10

// sendOffer sends a bundle, as a delta if base is not nil. It stops between parts if the offer is superseded.
func (s *session) sendOffer(o *offer, base *bundle.Bundle) error {
	f := s.fleet
	if base == nil {
		select {
		case f.fullSends <- struct{}{}:
			defer func() { <-f.fullSends }()
		case <-s.ctx.Done():
			return context.Cause(s.ctx)
		}
	}
	if s.superseded(o) {
		return nil
	}
	p := f.acquireDelta(base, o.target)
	defer f.releaseDelta(p)
	head := &fleetv1.Offer{Nonce: o.nonce, Release: o.target.Release, Rollback: o.target.Rollback}
	if base != nil {
		digest := base.Digest()
		head.BaseDigest = digest[:]
	}
	if err := s.transmit(&fleetv1.ToNode{Message: &fleetv1.ToNode_Offer{Offer: head}}); err != nil {
		return err
	}
	for _, cut := range p.messages() {
		if s.superseded(o) {
			return nil
		}
		// The parts are shared by all nodes; only the nonce differs.
		part := &fleetv1.OfferPart{Nonce: o.nonce, Removed: cut.Removed, Upserted: cut.Upserted, Last: cut.Last}
		if err := s.transmit(&fleetv1.ToNode{Message: &fleetv1.ToNode_OfferPart{OfferPart: part}}); err != nil {
			return err
		}
	}
	return nil
}

func (s *session) superseded(o *offer) bool {
	s.fleet.mu.Lock()
	defer s.fleet.mu.Unlock()
	return s.offer != o || s.wanted() != o.target
}

// sharedDelta is a bundle encoded for all nodes that serve the same base. For 1,000 nodes and 10,000 routes, computing
// the difference for each node would dominate the cost of an apply.
type sharedDelta struct {
	base   *bundle.Bundle // nil for a full bundle
	target *Target
	users  int // active senders; guarded by Fleet.mu

	once  sync.Once
	parts []*fleetv1.OfferPart // without a nonce; read-only once set
}

func (p *sharedDelta) messages() []*fleetv1.OfferPart {
	p.once.Do(func() { p.parts = slices.Collect(splitDelta(bundle.Between(p.base, p.target.Bundle))) })
	return p.parts
}

// acquireDelta returns the shared delta from base to a target. Call releaseDelta when done.
func (f *Fleet) acquireDelta(base *bundle.Bundle, t *Target) *sharedDelta {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, p := range f.sharedDeltas {
		if p.base == base && p.target == t {
			p.users++
			return p
		}
	}
	p := &sharedDelta{base: base, target: t, users: 1}
	f.sharedDeltas = append(f.sharedDeltas, p)
	return p
}

func (f *Fleet) releaseDelta(p *sharedDelta) {
	f.mu.Lock()
	defer f.mu.Unlock()
	p.users--
	f.dropUnusedDeltas()
}

// dropUnusedDeltas discards deltas that no sender is using. Deltas to a current target stay cached for nodes
// that need them later, but full bundles are too large to cache. The caller must hold mu.
func (f *Fleet) dropUnusedDeltas() {
	f.sharedDeltas = slices.DeleteFunc(f.sharedDeltas, func(p *sharedDelta) bool {
		return p.users == 0 && (p.base == nil || p.target != f.target && p.target != f.proposed && !f.isCandidate(p.target))
	})
}

// splitDelta splits a delta into one or more messages and marks the last. A resource larger than partBytes is
// sent alone and can exceed gRPC's default 4 MiB limit, so nodes raise that limit.
func splitDelta(d bundle.Delta) func(yield func(*fleetv1.OfferPart) bool) {
	return func(yield func(*fleetv1.OfferPart) bool) {
		part, size := &fleetv1.OfferPart{}, 0
		room := func(n int) bool {
			if size > 0 && size+n > partBytes {
				if !yield(part) {
					return false
				}
				part, size = &fleetv1.OfferPart{}, 0
			}
			size += n
			return true
		}
		for _, key := range d.Removed {
			if !room(len(key.Name) + 16) {
				return
			}
			part.Removed = append(part.Removed, &fleetv1.ResourceKey{Kind: string(key.Kind), Name: key.Name})
		}
		for _, r := range d.Upserted {
			if !room(len(r.Name) + len(r.Body) + 24) {
				return
			}
			part.Upserted = append(part.Upserted, &fleetv1.Resource{Kind: string(r.Kind), Name: r.Name, Body: r.Body})
		}
		part.Last = true
		yield(part)
	}
}

// offer is a node's single outstanding offer.
type offer struct {
	nonce    uint64
	target   *Target
	state    rollout.State
	refusals []*fleetv1.Refusal
	full     bool // sent without a base
	commit   bool // Commit was sent
}

// refusal records the last bundle that a node rejected. The bundle is not offered again until the retry time.
type refusal struct {
	target   *Target
	refusals []*fleetv1.Refusal
	retry    time.Time
}

// blocks reports whether the node refused t so recently that t must not be offered again yet.
func (r *refusal) blocks(t *Target, now time.Time) bool {
	return r != nil && r.target == t && now.Before(r.retry)
}

// startOffer makes want the node's outstanding offer and returns a function that sends it. The caller must hold
// mu.
func (s *session) startOffer(want *Target) func() error {
	f := s.fleet
	f.nonce++
	o := &offer{nonce: f.nonce, target: want}
	s.offer, s.refused = o, nil
	base := f.deltaBase(s.applied)
	if s.needsFull {
		base = nil
	}
	o.full = base == nil
	return func() error { return s.sendOffer(o, base) }
}

// refuseUnsupported records a refusal if target uses config options that the node does not support. It returns a
// function that logs the refusal, or nil if all options are supported. The caller must hold mu.
func (s *session) refuseUnsupported(target *Target) (log func()) {
	missing := target.Bundle.MissingOptions(s.options)
	if missing == nil {
		return nil
	}
	without := "it"
	if len(missing) > 1 {
		without = "them"
	}
	reason := fmt.Sprintf("node version does not support `%s`: upgrade the node, or apply without %s",
		strings.Join(missing, "`, `"), without)
	log = s.refuse(target, boundRefusals([]*fleetv1.Refusal{{Reason: reason}}))
	s.refused.retry = s.fleet.options.Now().Add(untilReconnect)
	s.fleet.notify()
	return log
}

// recordRefusal records why a node refused the offered bundle and returns a function that logs the refusal. If
// the node is stopping, recordRefusal records nothing and returns nil, because such a node refuses every bundle.
func (s *session) recordRefusal(refusals []*fleetv1.Refusal) (log func()) {
	if s.node.Status.GetStopping() {
		return nil
	}
	refusals = boundRefusals(refusals)
	target := s.offer.target
	s.offer.state, s.offer.refusals = rollout.Refused, refusals
	if s.fleet.proposed != target {
		s.offer = nil // the target is offered again later
	}
	return s.refuse(target, refusals)
}

func (s *session) refuse(target *Target, refusals []*fleetv1.Refusal) (log func()) {
	s.refused = &refusal{target: target, refusals: refusals, retry: s.fleet.options.Now().Add(s.retryDelay)}
	s.journalRefusal(target, refusals)
	return func() {
		s.fleet.options.Logger.Warn("node refused a bundle", "node", s.name,
			"revision", target.Release.GetRevision(), "reason", describeRefusals(refusals))
	}
}

func (s *session) recordCommit(applied *fleetv1.Release) (log func()) {
	if !sameRelease(applied, s.offer.target.Release) {
		return s.recordRefusal([]*fleetv1.Refusal{{Reason: "reports serving a bundle other than the committed one"}})
	}
	s.applied, s.needsFull, s.refused, s.offer, s.journaledRefusal = applied, false, nil, nil, ""
	return nil
}

// handleNeedFull schedules a full bundle transfer. If the failed offer already contained the full bundle,
// resending would not help, so handleNeedFull records a refusal instead.
func (s *session) handleNeedFull(reason string) (log func()) {
	if s.offer.full {
		return s.recordRefusal([]*fleetv1.Refusal{{Reason: "cannot read the full bundle: " + reason}})
	}
	s.needsFull, s.offer = true, nil
	s.journalEvent(journal.NodeNeedsFull, s.name, reason)
	return func() { s.fleet.options.Logger.Info("node needs the full bundle", "node", s.name, "reason", reason) }
}
