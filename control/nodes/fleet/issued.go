package fleet

import (
	"cmp"
	"context"
	"slices"
	"sync"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// IssuedEntry is an encoded certificate or pending challenge.
type IssuedEntry struct {
	Key   string
	Value []byte
	// Changed is the sequence number of the change that stored the value.
	Changed uint64
}

// Issued is an immutable snapshot of the issued certificates and pending challenges.
type Issued struct {
	// Epoch is the store's epoch.
	Epoch uint64
	// Entries are ordered by key.
	Entries []IssuedEntry
	// Removed is the sequence number of the last removal, or zero if there was none. Removals is the total
	// number of removals.
	Removed, Removals uint64
}

// lastChange returns the sequence number of the last change. It is the same on every control node.
func (i *Issued) lastChange() uint64 {
	last := i.Removed
	for _, e := range i.Entries {
		last = max(last, e.Changed)
	}
	return last
}

// issuedEntries holds the certificates and challenges that the local nodes should have. It is immutable except
// for the updates field, which Fleet.mu guards.
type issuedEntries struct {
	Issued
	number uint64 // sequence number of the last change
	// removals holds the recent removals, oldest first. It includes every removal with a sequence number greater
	// than removalsAfter.
	removals      []removedEntry
	removalsAfter uint64
	// updates caches encoded updates, keyed by the sequence number of the last change that the receiving node
	// already has.
	updates map[uint64]*sharedIssued
}

type removedEntry struct {
	key    string
	number uint64
}

const (
	// maxRemovals limits the removal history. A node that is further behind receives the full key list.
	maxRemovals = 1000
	// maxIssuedUpdates limits the number of cached updates. Nodes rarely need different updates.
	maxIssuedUpdates = 100
)

// SetIssued sets the certificates and challenges that every node receives, now or on connect.
func (f *Fleet) SetIssued(next Issued) {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := &issuedEntries{
		Issued: next, number: next.lastChange(), removalsAfter: next.Removed, updates: map[uint64]*sharedIssued{},
	}
	if old := f.issued; old != nil {
		if old.number == now.number && old.Epoch == now.Epoch {
			return // nothing changed for nodes
		}
		now.addRemovals(old)
	}
	f.issued = now
	f.wakeAll()
}

// issuedVersion returns the version of the current issued state, or nil if there is none.
func (f *Fleet) issuedVersion() *fleetv1.IssuedVersion {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.issued == nil {
		return nil
	}
	return &fleetv1.IssuedVersion{Epoch: f.issued.Epoch, Number: f.issued.number}
}

// addRemovals extends old's removal history. If an entry was added and removed between the two snapshots, this
// control node never saw its key, although other control nodes may have sent the entry to nodes. In that case
// the history is reset.
func (i *issuedEntries) addRemovals(old *issuedEntries) {
	removed := missingKeys(old.Entries, i.Entries)
	if uint64(len(removed)) != i.Removals-old.Removals {
		return
	}
	i.removalsAfter, i.removals = old.removalsAfter, slices.Clip(old.removals)
	for _, key := range removed {
		i.removals = append(i.removals, removedEntry{key, i.Removed})
	}
	if excess := len(i.removals) - maxRemovals; excess > 0 {
		i.removalsAfter, i.removals = i.removals[excess-1].number, i.removals[excess:]
	}
}

// missingKeys returns the keys in old that are not in next. Both must be sorted by key.
func missingKeys(old, next []IssuedEntry) (missing []string) {
	for _, e := range old {
		for len(next) > 0 && next[0].Key < e.Key {
			next = next[1:]
		}
		if len(next) == 0 || next[0].Key != e.Key {
			missing = append(missing, e.Key)
		}
	}
	return missing
}

// sharedIssued is an update encoded once for all nodes at the same version. With 1,000 nodes and 2,000
// certificates, per-node copies would take gigabytes.
type sharedIssued struct {
	once  sync.Once
	parts []*fleetv1.ToNode // read-only once set
}

func (u *sharedIssued) messages(of *issuedEntries, since uint64) []*fleetv1.ToNode {
	u.once.Do(func() { u.parts = of.encode(since) })
	return u.parts
}

// issuedState identifies the last change to the issued certificates that a node has received.
type issuedState struct {
	epoch, number uint64
	// sent is set if this control node sent the change. In that case the change number comes from this control
	// node's store and remains comparable across epochs.
	sent bool
}

// lacksIssued reports whether a node is missing changes, and returns the number of the last change that the node
// received. A node that received newer changes from another control node is up to date.
func (i *issuedEntries) lacksIssued(has issuedState) (since uint64, lacks bool) {
	switch {
	case has.epoch == i.Epoch:
		return has.number, has.number < i.number
	case has.epoch > i.Epoch:
		return 0, false
	case has.sent:
		return has.number, true
	}
	return 0, true
}

// issuedUpdate returns a function that sends the node its missing entries, or nil. The caller must hold mu.
func (s *session) issuedUpdate() func() error {
	current := s.fleet.issued
	if current == nil || s.issued == nil {
		return nil
	}
	since, lacks := current.lacksIssued(*s.issued)
	if !lacks {
		return nil
	}
	s.issued = &issuedState{current.Epoch, current.number, true}
	update := current.updates[since]
	if update == nil {
		if len(current.updates) >= maxIssuedUpdates {
			clear(current.updates)
		}
		update = &sharedIssued{}
		current.updates[since] = update
	}
	return func() error { return s.sendIssued(update.messages(current, since)) }
}

func (s *session) sendIssued(parts []*fleetv1.ToNode) error {
	if len(parts) > 1 {
		select {
		case s.fleet.fullSends <- struct{}{}:
			defer func() { <-s.fleet.fullSends }()
		case <-s.ctx.Done():
			return context.Cause(s.ctx)
		}
	}
	for _, part := range parts {
		if err := s.transmit(part); err != nil {
			return err
		}
	}
	return nil
}

// issuedOf converts a node's reported version. It returns nil if the node does not support issued
// certificates.
func issuedOf(m *fleetv1.IssuedVersion) *issuedState {
	if m == nil {
		return nil
	}
	return &issuedState{epoch: m.GetEpoch(), number: m.GetNumber()}
}

// boundIssued returns a copy of m without unknown fields.
func boundIssued(m *fleetv1.IssuedVersion) *fleetv1.IssuedVersion {
	if m == nil {
		return nil
	}
	return &fleetv1.IssuedVersion{Epoch: m.GetEpoch(), Number: m.GetNumber()}
}

// issuedPartBytes is the target size of an Issued message.
const issuedPartBytes = 512 << 10

// encode returns the update messages for a node that has all changes up to sequence number since. since is zero
// for a new node.
func (i *issuedEntries) encode(since uint64) []*fleetv1.ToNode {
	var all []*fleetv1.Issued
	part, size := &fleetv1.Issued{}, 0
	room := func(n int) *fleetv1.Issued {
		if size > 0 && size+n > issuedPartBytes {
			all = append(all, part)
			part, size = &fleetv1.Issued{}, 0
		}
		size += n
		return part
	}
	complete := since < i.removalsAfter || since == 0
	if !complete {
		for _, r := range i.removals {
			if r.number > since {
				to := room(len(r.key) + 4)
				to.Removed = append(to.Removed, r.key)
			}
		}
	}
	for _, e := range i.Entries {
		switch {
		case e.Changed > since:
			to := room(len(e.Key) + len(e.Value) + 12)
			to.Stored = append(to.Stored, &fleetv1.IssuedEntry{Key: e.Key, Value: e.Value})
		case complete:
			to := room(len(e.Key) + 4)
			to.Kept = append(to.Kept, e.Key)
		}
	}
	part.Version = &fleetv1.IssuedVersion{Epoch: i.Epoch, Number: i.number}
	out := make([]*fleetv1.ToNode, 0, len(all)+1)
	for _, m := range append(all, part) {
		m.Complete = complete
		out = append(out, &fleetv1.ToNode{Message: &fleetv1.ToNode_Issued{Issued: m}})
	}
	return out
}

// IssuedProgress reports which connected nodes use a snapshot of certificates and challenges.
type IssuedProgress struct {
	// Using is the number of nodes that use the snapshot, or a newer one.
	Using int
	// Waiting lists the nodes that have not acknowledged the snapshot. Unsupported lists the nodes whose
	// version is too old to use it. Both are sorted.
	Waiting, Unsupported []string
}

// IssuedProgress returns the progress of all connected nodes, local and remote. epoch and number identify the
// snapshot's last change.
func (f *Fleet) IssuedProgress(epoch, number uint64) (p IssuedProgress) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for name, n := range f.allNodes() {
		switch has := n.Status.GetIssued(); {
		case !n.Connected:
		case has == nil:
			p.Unsupported = append(p.Unsupported, name)
		case has.GetEpoch() == epoch && has.GetNumber() >= number:
			p.Using++
		default:
			p.Waiting = append(p.Waiting, name)
		}
	}
	slices.SortFunc(p.Waiting, cmp.Compare[string])
	slices.SortFunc(p.Unsupported, cmp.Compare[string])
	return p
}
