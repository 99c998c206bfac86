package nodes

import (
	"slices"
	"strings"

	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
)

// Delivery distributes store entries that are not part of a revision: ACME certificates and challenges,
// backend drains and route maintenance. Each control node updates the nodes connected to it, and the leader
// tracks progress through their status reports.
type Delivery struct {
	store    *store.Store
	fleet    *fleet.Fleet
	presence *Presence
	prefixes []string       // sorted
	sent     store.EntrySet // used only by FollowStore
}

// NewDelivery returns a Delivery for the entries with the given key prefixes, each of which must end with a
// slash.
func NewDelivery(s *store.Store, f *fleet.Fleet, p *Presence, prefixes ...string) *Delivery {
	return &Delivery{store: s, fleet: f, presence: p, prefixes: slices.Sorted(slices.Values(prefixes))}
}

// FollowStore passes the current entries to the fleet. It must not be called concurrently.
func (d *Delivery) FollowStore() {
	set := d.store.EntrySet()
	if set.Epoch == d.sent.Epoch && set.Changes == d.sent.Changes {
		return
	}
	d.sent = set
	next := fleet.Issued{Epoch: set.Epoch}
	for _, prefix := range d.prefixes {
		removals := set.Removals(strings.TrimSuffix(prefix, "/"))
		next.Removed, next.Removals = max(next.Removed, removals.Last), next.Removals+removals.Count
		for _, e := range set.WithPrefix(prefix) {
			next.Entries = append(next.Entries, fleet.IssuedEntry{Key: e.Key, Value: e.Value, Changed: e.Changed})
		}
	}
	d.fleet.SetIssued(next)
}

// Progress reports which nodes have a store entry's current value. The result is complete only on the leader.
// Recently disconnected nodes and control nodes count as waiting, because they may be about to reconnect.
func (d *Delivery) Progress(key string) fleet.IssuedProgress {
	set := d.store.EntrySet()
	at := slices.IndexFunc(set.All, func(e store.Entry) bool { return e.Key == key })
	if at < 0 {
		return fleet.IssuedProgress{}
	}
	p := d.fleet.IssuedProgress(set.Epoch, set.All[at].Changed)
	p.Waiting = append(p.Waiting, d.presence.Reconnecting()...)
	slices.Sort(p.Waiting)
	return p
}
