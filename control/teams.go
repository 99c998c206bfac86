package control

import (
	"context"

	"github.com/pyserve/pyserve/control/access"
	"github.com/pyserve/pyserve/control/teams"
)

// ownAddresses returns the addresses that this control node listens on.
func (c *Control) ownAddresses() []string {
	o := c.options
	all := append([]string{o.Endpoint, o.Replication.Address}, o.Addresses...)
	if o.GossipAddress != nil {
		all = append(all, o.GossipAddress())
	}
	return all
}

// teamContexts revokes the contexts of a deleted team.
type teamContexts struct{ contexts *access.Contexts }

func (teamContexts) CheckTeam(teams.Team, *teams.Cluster) error { return nil }

func (t teamContexts) RemoveTeam(ctx context.Context, name string) error {
	return t.contexts.RevokeTeam(ctx, name)
}
