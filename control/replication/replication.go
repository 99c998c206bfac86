// Package replication coordinates the control nodes of a cluster: which one leads, the follower streams, joins and removals,
// and address announcements. The replicated log itself is in control/store.
package replication

import (
	"log/slog"
	"time"

	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
)

// Options describe this control node to the other ones. All parts of the package share them.
type Options struct {
	Store *store.Store
	Fleet *fleet.Fleet

	Name, Version string
	// Instance identifies this process, so that a copy of its data directory is detected.
	Instance string
	// Endpoint is the API address, and RaftAddress the address of the log.
	Endpoint, RaftAddress string
	// GossipAddress returns this control node's gossip address, and Controls the other control nodes in gossip. Both may be nil.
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

// Member is a node or control as gossip sees it.
type Member struct {
	Name    string
	Address string
	// State is alive, suspect, dead or left.
	State string
	// Endpoint is a control's host:port for nodes, operators and other controls. "": not announced.
	Endpoint string
}

// GossipStates returns the state of each member by name. members may be nil.
func GossipStates(members func() []Member) map[string]string {
	states := map[string]string{}
	if members != nil {
		for _, m := range members() {
			states[m.Name] = m.State
		}
	}
	return states
}
