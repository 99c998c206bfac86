package main

import (
	"context"

	"github.com/pyserve/pyserve/cluster"
	"github.com/pyserve/pyserve/node/agent/peer"
	peerv1 "github.com/pyserve/pyserve/proto/pyserve/peer/v1"
)

// requestQuota requests quota from the node that owns a shared rate limit.
func (m *membership) requestQuota(ctx context.Context, owner string, request *peerv1.LendRequest) (*peerv1.LendResponse, error) {
	return m.quotas.Request(ctx, owner, request)
}

// otherNodes returns the live nodes other than this one.
func (m *membership) otherNodes(c *cluster.Cluster) (out []peer.Node) {
	for _, member := range c.Members() {
		if member.Role == cluster.RoleNode && member.Name != m.options.name && !member.State.Gone() {
			out = append(out, peer.Node{Name: member.Name, Address: member.Address})
		}
	}
	return out
}
