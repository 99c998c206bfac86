package node

import (
	"context"

	"github.com/pyserve/pyserve/node/upstream/concurrency"
	peerv1 "github.com/pyserve/pyserve/proto/pyserve/peer/v1"
)

// newSharer returns the Sharer for cluster-wide concurrency limits. Its reports piggyback on the rate limit
// quota RPCs.
func newSharer(name string, request RequestQuota) *concurrency.Sharer {
	if request == nil {
		return concurrency.NewSharer(name, nil)
	}
	call := func(ctx context.Context, node string, m *peerv1.SlotReport) (*peerv1.SlotGrants, error) {
		response, err := request(ctx, node, &peerv1.LendRequest{Slots: m})
		return response.GetSlots(), err
	}
	return concurrency.NewSharer(name, call)
}

// SetLimitMembers sets the nodes that share cluster-wide concurrency limits with this one.
func (n *Node) SetLimitMembers(m concurrency.Members) { n.sharer.SetMembers(m) }

// clusterLimits returns the limits of the circuit breakers with cluster scope.
func (g *Generation) clusterLimits() (all []concurrency.Limit) {
	for _, p := range g.pools {
		all = append(all, p.clusterLimits...)
	}
	return all
}
