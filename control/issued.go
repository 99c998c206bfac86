package control

import (
	"slices"
	"strings"

	"github.com/pyserve/pyserve/control/deploy"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
)

// The keys of entries that nodes receive begin with one of these prefixes. The values are messages of fleet.v1: IssuedCertificate, Challenge,
// DrainedBackend and Maintenance.
const (
	CertificatePrefix = "certificate/"
	ChallengePrefix   = "challenge/"
)

// Issued delivers to the nodes what they get beside the bundle. Every control sends the content of its store to the nodes that are
// connected to it; the leader learns from their status what they use.
type Issued struct {
	store    *store.Store
	fleet    *fleet.Fleet
	presence *nodes.Presence
	sent     store.EntrySet // belongs to the goroutine that follows the store
}

// FollowStore gives the fleet what the store has.
func (i *Issued) followStore() {
	set := i.store.EntrySet()
	if set.Epoch == i.sent.Epoch && set.Changes == i.sent.Changes {
		return
	}
	i.sent = set
	next := fleet.Issued{Epoch: set.Epoch}
	for _, prefix := range []string{CertificatePrefix, ChallengePrefix, deploy.DrainedPrefix, deploy.MaintenancePrefix} { // in the order of the keys
		removals := set.Removals(strings.TrimSuffix(prefix, "/"))
		next.Removed, next.Removals = max(next.Removed, removals.Last), next.Removals+removals.Count
		for _, e := range set.WithPrefix(prefix) {
			next.Entries = append(next.Entries, fleet.IssuedEntry{Key: e.Key, Value: e.Value, Changed: e.Changed})
		}
	}
	i.fleet.SetIssued(next)
}

// Progress reports which nodes use the current value of an entry. Only the leader knows all nodes. Nodes and controls that have been gone for
// only a moment count as waiting, because they may be about to reconnect. Without the entry, there is nothing to wait for.
func (i *Issued) Progress(key string) fleet.IssuedProgress {
	set := i.store.EntrySet()
	at := slices.IndexFunc(set.All, func(e store.Entry) bool { return e.Key == key })
	if at < 0 {
		return fleet.IssuedProgress{}
	}
	p := i.fleet.IssuedProgress(set.Epoch, set.All[at].Changed)
	p.Waiting = append(p.Waiting, i.presence.Reconnecting()...)
	slices.Sort(p.Waiting)
	return p
}
