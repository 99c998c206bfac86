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
	// absenceInterval is how often the leader looks for nodes that are gone.
	absenceInterval = time.Second
	// storedAbsence is how long a node is disconnected before the time is stored. Without it, each leader would count
	// the time of Options.ForgetAfter anew. Shorter absences are not stored: a failure of the network ends all streams at
	// once.
	storedAbsence = time.Minute
	// ephemeralAbsence is how long an ephemeral node that did not leave is disconnected before its registration ends.
	// Gossip needs up to 11 s to detect that a node is dead.
	ephemeralAbsence = 10 * time.Second
)

// RunAbsences stores, on the leader, which nodes are gone, and ends the registration of ephemeral ones.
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

// RecordAbsences stops at the first write that fails; the next pass repeats it.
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
				n.options.Logger.Warn("cannot end the registration of an ephemeral node; trying again", "node", node.Name, "error", err)
				return
			}
			continue
		case known.DisconnectedSince.IsZero() && n.options.Now().Sub(n.presence.DisconnectedSince(node)) > min(storedAbsence, n.options.ForgetAfter/4):
			next.DisconnectedSince = n.presence.DisconnectedSince(node)
		}
		if next == known {
			continue
		}
		if err := n.replaceRecord(ctx, known, next); err != nil {
			n.options.Logger.Warn("cannot store since when a node is gone; trying again", "node", node.Name, "error", err)
			return
		}
	}
}

// gone reports whether a disconnected node has ended, and not only lost its connection to control.
func (n *Registry) gone(node fleet.Node, gossip string) bool {
	if node.Left {
		return true
	}
	return n.presence.NodeWait() <= 0 && n.options.Now().Sub(n.presence.DisconnectedSince(node)) > ephemeralAbsence &&
		gossip != "alive" && gossip != "suspect"
}

// replaceRecord stores next unless the node's record has changed since it was read.
func (n *Registry) replaceRecord(ctx context.Context, known, next store.Node) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, departuresTimeout) // begins here: many nodes may be enrolling
	defer cancel()
	if now, ok := n.store.Node(known.Name); !ok || now != known {
		return nil
	}
	return n.store.PutNode(ctx, next)
}

// forget ends the registration of a node that is gone. Its name is free then.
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
	n.journal.Add(journal.NodeForgotten, known.Name, "it was ephemeral, and is gone")
	n.options.Logger.Info("an ephemeral node is gone; its registration has ended", "node", known.Name)
	return nil
}

// DropUnregistered drops what this control remembers of nodes that are no longer registered.
func (n *Registry) DropUnregistered() {
	n.fleet.ForgetIf(func(name string) bool {
		_, registered := n.store.Node(name)
		return !registered
	})
}
