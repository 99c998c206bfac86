package node

import (
	"iter"
	"time"

	"github.com/pyserve/pyserve/node/upstream/health"
)

// SetMembers sets the nodes that share health checks and rate limits with this node. names may omit this node,
// and is nil if there are no other nodes.
func (n *Node) SetMembers(names []string) {
	n.prober.SetMembers(names)
	n.quotas.setMembers(names)
}

// ReceiveVotes adds another node's votes. Duplicate messages are harmless. The error describes any rejected
// votes.
func (n *Node) ReceiveVotes(h health.Received) error { return n.prober.Receive(h) }

// Votes yields the current signed health vote messages and their ages, so that another node can synchronize its
// state.
func (n *Node) Votes() iter.Seq2[string, time.Duration] { return n.prober.SyncMessages() }
