package node

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/opens"
	"github.com/pyserve/pyserve/config/site"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/source/files"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// fileSources returns the sources of the file routes that satisfy match. A nil match selects all, and g may be nil.
func (g *Generation) fileSources(match func(*proxy.Route) bool) (sources []*files.Server) {
	if g == nil {
		return nil
	}
	for _, r := range g.withFiles {
		if match == nil || match(r) {
			sources = append(sources, r.Files())
		}
	}
	return sources
}

// lacksRestrictionsOf returns a predicate that reports whether g lifts a restriction that other has on a
// route's hosts. other may be nil. Such a route must not serve the other generation's files, because a
// restriction is often lifted when the files it protected are removed.
func (g *Generation) lacksRestrictionsOf(other *Generation) func(*proxy.Route) bool {
	var hosts []string
	if other != nil && len(g.withFiles) > 0 {
		for _, o := range bundle.Openings(other.bundle, g.bundle) {
			if o.Kind != opens.Added {
				hosts = append(hosts, o.Hosts...)
			}
		}
	}
	return func(r *proxy.Route) bool { return slices.ContainsFunc(hosts, r.MayServeHost) }
}

// activateSites activates g's file sources in the node's file library. It runs before g replaces old, which may
// be nil.
func (g *Generation) activateSites(old *Generation) {
	library, digest := g.node.files, g.bundle.Digest().String()
	withoutHistory := g.lacksRestrictionsOf(old)
	if old == nil && library.Digest() != digest { // an earlier process served another config, whose restrictions are unknown
		withoutHistory = nil
	}
	library.Activate(g.fileSources(nil), g.fileSources(withoutHistory))
	library.SetDigest(digest)
}

// announceSites starts serving the files that exist only in the prepared generation, or stops serving them if
// the announcement has no digest. If the announcement is for any other bundle, as during a wave rollout, it
// restarts the sites' keep_previous period.
func (n *Node) announceSites(m *fleetv1.SiteAnnouncement) {
	n.mu.Lock()
	defer n.mu.Unlock()
	live, next := n.live.Load(), n.prepared
	switch {
	case live == nil || len(m.GetDigest()) == 0:
		n.files.Announce(nil)
	case next == nil || !bytes.Equal(next.release.GetDigest(), m.GetDigest()):
		n.files.Renew(live.fileSources(nil))
	default:
		exposed := live.lacksRestrictionsOf(next)
		n.files.Announce(next.fileSources(func(r *proxy.Route) bool { return !exposed(r) }))
	}
}

// PurgeSites stops the routes affected by the purges from serving files of previous and upcoming site versions.
// It skips purges that were applied before a restart. It purges all routes if the node missed any purge, or
// serves no routes to match them against. saved is set if the purges come from the node's disk.
func (n *Node) PurgeSites(purges []*fleetv1.Purge, saved bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(purges) == 0 {
		return
	}
	purges = slices.SortedFunc(slices.Values(purges), func(a, b *fleetv1.Purge) int {
		return cmp.Compare(a.GetSequence(), b.GetSequence())
	})
	done, latest := n.files.LastPurge(), purges[len(purges)-1].GetSequence()
	if latest < done {
		if saved { // purges are saved later than the history, so a crash may have lost the last ones
			return
		}
		done = 0 // the sequence has restarted
	}

	live := n.live.Load()
	if live == nil && latest > done {
		n.files.SetDigest("") // makes activateSites drop the history
	}
	missed := purges[0].GetSequence() > done+1
	n.files.Forget(live.fileSources(func(r *proxy.Route) bool {
		return missed || slices.ContainsFunc(purges, func(p *fleetv1.Purge) bool {
			return p.GetSequence() > done && model.PurgeCovers(p, r.Name()) && r.Files().AffectedBy(p)
		})
	}))
	n.files.SetLastPurge(latest)
}

// SitesInUse returns the sites that the node serves or has prepared.
func (n *Node) SitesInUse() []site.ID {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.files.InUse(slices.Concat(n.live.Load().fileSources(nil), n.prepared.fileSources(nil)))
}
