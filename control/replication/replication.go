// Package replication coordinates a cluster's control nodes: leadership, follower streams, joins, removals
// and address announcements. The replicated log itself is in package store.
package replication

import (
	"log/slog"
	"time"

	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
)

// Options describe the local control node. They are shared by all types in the package.
type Options struct {
	Store   *store.Store
	Fleet   *fleet.Fleet
	Journal *journal.Journal

	Name, Version string
	// Instance identifies this process, so that a second process running on a copy of the data directory can be
	// detected.
	Instance string
	// Endpoint is the API address, and RaftAddress is the raft listener's address.
	Endpoint, RaftAddress string
	// GossipAddress returns this control node's gossip address, and Controls returns the other control nodes
	// in the gossip member list. Both may be nil.
	GossipAddress func() string
	Controls      func() []Member

	// Peers is nil if the cluster cannot have other control nodes.
	Peers Peers
	// JoinEndpoints are additional addresses at which to look for control nodes that have moved.
	JoinEndpoints []string
	// OnBroken is called when this control node must exit.
	OnBroken func(error)

	Logger *slog.Logger
	Now    func() time.Time
}

// Member is a gossip member, either a node or a control node.
type Member struct {
	Name    string
	Address string
	// State is alive, suspect, dead or left.
	State string
	// Endpoint is a control node's API host:port, or "" if it was not announced.
	Endpoint string
}

// GossipStates returns the gossip state of each member, keyed by member name. members may be nil.
func GossipStates(members func() []Member) map[string]string {
	states := map[string]string{}
	if members != nil {
		for _, m := range members() {
			states[m.Name] = m.State
		}
	}
	return states
}
