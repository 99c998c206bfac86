package node

import (
	"iter"
	"time"

	"github.com/pyserve/pyserve/node/upstream/health"
)

// SetMembers sets the names of the nodes that share health checks and rate limits with this one. Its own name may be missing.
// Nil: the node is alone.
func (n *Node) SetMembers(names []string) {
	n.prober.SetMembers(names)
	n.quotas.setMembers(names)
}

// ReceiveVotes adds the votes of another node. It may be called repeatedly with the same message. The error says what was
// refused.
func (n *Node) ReceiveVotes(h health.Received) error { return n.prober.Receive(h) }

// Votes returns the signed messages with current votes, and their ages, for a node that has not received them.
func (n *Node) Votes() iter.Seq2[string, time.Duration] { return n.prober.SyncMessages() }
