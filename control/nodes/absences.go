package nodes

import (
	"context"
	"time"

	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
)

const (
	// absenceInterval is the interval at which the leader checks for absent nodes.
	absenceInterval = time.Second
	// persistDisconnectAfter is the minimum absence after which a node's disconnect time is persisted, so that a new
	// leader does not restart the Options.ForgetAfter period. Shorter absences are not persisted because a
	// network failure drops all streams at once.
	persistDisconnectAfter = time.Minute
	// ephemeralAbsence is the grace period before an ephemeral node that disconnected without leaving is
	// unregistered. Gossip takes up to 11 s to detect a dead node.
	ephemeralAbsence = 10 * time.Second
)

// RunAbsences calls RecordAbsences periodically while this control node is the leader.
func (n *Registry) RunAbsences(ctx context.Context) {
	ticker := time.NewTicker(absenceInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		if n.store.IsLeader() {
			n.RecordAbsences(ctx)
		}
	}
}

// RecordAbsences persists disconnect times and unregisters absent ephemeral nodes. It stops at the first
// failed write, which the next pass retries.
func (n *Registry) RecordAbsences(ctx context.Context) {
	gossip := replication.GossipStates(n.options.Members)
	for _, node := range n.presence.RegisteredNodes() {
		known, ok := n.store.Node(node.Name)
		if !ok {
			continue
		}
		next := known
		if node.Ephemeral != nil {
			next.Ephemeral = *node.Ephemeral
		}
		switch {
		case node.Connected:
			next.DisconnectedSince = time.Time{}
		case next.Ephemeral && n.gone(node, gossip[node.Name]):
			if err := n.forget(ctx, known); err != nil {
				n.options.Logger.Warn("cannot unregister an ephemeral node; retrying", "node", node.Name, "error", err)
				return
			}
			continue
		case known.DisconnectedSince.IsZero() &&
			n.options.Now().Sub(n.presence.DisconnectedSince(node)) > min(persistDisconnectAfter, n.options.ForgetAfter/4):
			next.DisconnectedSince = n.presence.DisconnectedSince(node)
		}
		if next == known {
			continue
		}
		if err := n.replaceRecord(ctx, known, next); err != nil {
			n.options.Logger.Warn("cannot store a node's disconnect time; retrying", "node", node.Name, "error", err)
			return
		}
	}
}

// gone reports whether a disconnected node has exited, rather than merely lost its connection.
func (n *Registry) gone(node fleet.Node, gossip string) bool {
	if node.Left {
		return true
	}
	return n.presence.NodeWait() <= 0 && n.options.Now().Sub(n.presence.DisconnectedSince(node)) > ephemeralAbsence &&
		gossip != "alive" && gossip != "suspect"
}

// replaceRecord stores next unless the node's stored record differs from known.
func (n *Registry) replaceRecord(ctx context.Context, known, next store.Node) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, departuresTimeout) // after locking: many nodes may be enrolling
	defer cancel()
	if now, ok := n.store.Node(known.Name); !ok || now != known {
		return nil
	}
	return n.store.PutNode(ctx, next)
}

// forget unregisters an absent node and frees its name.
func (n *Registry) forget(ctx context.Context, known store.Node) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, departuresTimeout)
	defer cancel()
	if now, ok := n.store.Node(known.Name); !ok || now != known || n.fleet.Connected(known.Name) {
		return nil
	}
	if err := n.store.RemoveNode(ctx, known.Name); err != nil {
		return err
	}
	n.fleet.Forget(known.Name)
	n.journal.Add(journal.NodeForgotten, known.Name, "the ephemeral node exited")
	n.options.Logger.Info("unregistered an ephemeral node that exited", "node", known.Name)
	return nil
}

// DropUnregistered discards the in-memory state of nodes that are no longer registered.
func (n *Registry) DropUnregistered() {
	n.fleet.ForgetIf(func(name string) bool {
		_, registered := n.store.Node(name)
		return !registered
	})
}
