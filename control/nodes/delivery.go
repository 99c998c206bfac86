package nodes

import (
	"slices"
	"strings"

	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
)

// Delivery sends store entries that belong to no revision to the nodes: ACME certificates and challenges, backend
// drains and maintenance. Every control node serves its own nodes; the leader learns from their status what they have.
type Delivery struct {
	store    *store.Store
	fleet    *fleet.Fleet
	presence *Presence
	prefixes []string       // sorted
	sent     store.EntrySet // only FollowStore uses it
}

// NewDelivery returns a delivery of the entries with these key prefixes. Each prefix ends with a slash.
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

// Progress reports which nodes have an entry's current value. Only the leader knows all nodes. Nodes and control nodes
// that disconnected a moment ago count as waiting, because they may be about to reconnect.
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
