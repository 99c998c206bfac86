package control

import (
	"crypto/ed25519"

	"github.com/pyserve/pyserve/control/nodes/fleet"
)

// Managed configures a control node that is embedded in another program, such as the Kubernetes controller. That
// program is the only source of truth: it calls [apply.Rollouts.Publish] and sets the endpoint lists of
// [Control.Fleet], and operators can only read.
//
// A managed control node has no peers and is not a gossip member. Nodes may reach it through a relay, so it advertises
// no address. It stores no revision for its next start, and supersedes any epoch that a node serves.
type Managed struct {
	// Refusal is the error message for calls that are not read-only.
	Refusal string
	// SessionKey encrypts session cookies, and has model.SessionKeyBytes bytes.
	SessionKey []byte
}

// Managed returns [Options.Managed].
func (c *Control) Managed() *Managed { return c.options.Managed }

// Fleet returns the node streams.
func (c *Control) Fleet() *fleet.Fleet { return c.fleet }

// ReleaseKey returns the key that signs releases and endpoint lists.
func (c *Control) ReleaseKey() ed25519.PrivateKey { return c.ca.ReleaseKey() }

// reportedMembers derives the gossip members from the nodes' reports. A node is suspect if it sees none of the others.
func (c *Control) reportedMembers() (members []Member) {
	nodes, serving := c.fleet.Nodes(), 0
	for _, n := range nodes {
		if n.Connected && n.Applied != nil {
			serving++
		}
	}
	for _, n := range nodes {
		if address := n.Status.GetGossipAddress(); n.Connected && address != "" {
			state := "alive"
			if serving > 1 && !n.Status.GetHasPeers() {
				state = "suspect"
			}
			members = append(members, Member{Name: n.Name, Address: address, State: state})
		}
	}
	return members
}

// advertised returns the control node endpoints that nodes are told.
func (c *Control) advertised() []string {
	if c.options.Managed != nil {
		return nil
	}
	return c.Leadership.Endpoints()
}

// followCatalog passes the stored endpoint lists to the nodes, unless the caller supplies the lists.
func (c *Control) followCatalog() {
	if c.options.Managed == nil {
		c.Catalog.FollowStore()
	}
}
