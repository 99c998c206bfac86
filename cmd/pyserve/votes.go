package main

import (
	"errors"

	"github.com/pyserve/pyserve/cluster"
	"github.com/pyserve/pyserve/node/upstream/health"
)

// Nodes share the results of their health probes as votes, over gossip.

// nodeNames returns the names of all live nodes, including this one.
func (m *membership) nodeNames(c *cluster.Cluster) []string {
	var names []string
	for _, member := range c.Members() {
		if member.Role == cluster.RoleNode && !member.State.Gone() {
			names = append(names, member.Name)
		}
	}
	return names
}

// publishVotes broadcasts this node's votes and returns the signed message, or "" before the node has joined.
func (m *membership) publishVotes(message []byte) (signed string) {
	c := m.joined()
	if c == nil {
		return ""
	}
	signed, err := c.Publish(cluster.TopicHealth, message)
	if err != nil && !errors.Is(err, cluster.ErrNotStarted) {
		m.logger.Error("cannot publish health votes", "error", err)
	}
	return signed
}

// receiveVotes passes other nodes' votes to the health checker. Control nodes do not vote.
func (m *membership) receiveVotes(message cluster.Message) {
	if message.Topic != cluster.TopicHealth || message.From.Role != cluster.RoleNode {
		return
	}
	votes := health.Received{From: message.From.Name, Payload: message.Payload, Age: message.Age, Signed: message.Signed}
	if err := m.node.ReceiveVotes(votes); err != nil {
		m.logger.Debug("rejected health votes", "member", message.From.Name, "error", err)
	}
}
