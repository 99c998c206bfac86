package control

import (
	"context"
	"fmt"

	"github.com/pyserve/pyserve/control/access"
	"github.com/pyserve/pyserve/control/discovery/catalog"
	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// ownAddresses returns this control node's listen addresses.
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

// teamServices manages the manually added members of a team's services.
type teamServices struct{ catalog *catalog.Catalog }

func (s teamServices) each(team string, do func(service string, addresses []string) error) error {
	all, err := s.catalog.Services()
	if err != nil {
		return err
	}
	for _, service := range all {
		var addresses []string
		for _, m := range service.GetMembers() {
			if m.GetNode() == "" {
				addresses = append(addresses, m.GetAddress())
			}
		}
		if teams.Owns(team, service.GetName()) && len(addresses) > 0 {
			if err := do(service.GetName(), addresses); err != nil {
				return fmt.Errorf("service %s: %w", service.GetName(), err)
			}
		}
	}
	return nil
}

func (s teamServices) CheckTeam(t teams.Team, c *teams.Cluster) error {
	return s.each(t.Name, func(_ string, addresses []string) error {
		for _, address := range addresses {
			if err := t.CheckEndpoint(c, address); err != nil {
				return err
			}
		}
		return nil
	})
}

func (s teamServices) RemoveTeam(ctx context.Context, name string) error {
	return s.each(name, func(service string, addresses []string) error {
		_, err := s.catalog.Remove(ctx, &operatorv1.RemoveMembersRequest{Service: service, Addresses: addresses}, "team delete")
		return err
	})
}
