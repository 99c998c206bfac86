package node

import (
	"time"

	"github.com/pyserve/pyserve/node/source/cache"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// SuspendCache stops serving cached responses for at most d. It is used when the node may have missed a purge.
func (n *Node) SuspendCache(d time.Duration) { n.proxy.Cache().Suspend(d) }

// ResumeCache ends a suspension of the cache. Call it once the node has applied all purges.
func (n *Node) ResumeCache() { n.proxy.Cache().Resume() }

// configureCache sizes the cache for the live generation, and drops the responses of changed and removed routes.
func (g *Generation) configureCache() {
	routes := make(map[*cache.Route]bool)
	for _, r := range g.routes {
		if c := r.Cache(); c != nil {
			routes[c] = true
		}
	}
	g.node.proxy.Cache().Configure(int64(g.cacheBytes), routes)
}

// Purge applies an operator's purges, and returns the number of responses that each removed. When it returns, the
// selected responses are no longer served.
func (n *Node) Purge(purges ...*fleetv1.Purge) []uint64 { return n.proxy.Cache().Purge(purges...) }
