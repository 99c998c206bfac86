package api

import (
	"context"
	"fmt"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// ListServices returns the services and their members.
func (o *operator) ListServices(
	_ *operatorv1.ListServicesRequest, stream grpc.ServerStreamingServer[operatorv1.ListServicesResponse],
) error {
	rows, err := o.control.Catalog.Services()
	if err != nil {
		return err
	}
	return sendRows(rows, func(part []*operatorv1.ServiceSummary) error {
		return stream.Send(&operatorv1.ListServicesResponse{Services: part})
	})
}

// AddMembers adds members to a service.
func (o *operator) AddMembers(ctx context.Context, m *operatorv1.AddMembersRequest) (*operatorv1.ChangeMembersResponse, error) {
	if err := o.confineService(ctx, &m.Service, m.GetAddresses(), false); err != nil {
		return nil, err
	}
	return o.control.Catalog.Add(ctx, m, caller(ctx).Name)
}

// RemoveMembers removes members from a service.
func (o *operator) RemoveMembers(
	ctx context.Context, m *operatorv1.RemoveMembersRequest,
) (*operatorv1.ChangeMembersResponse, error) {
	if err := o.confineService(ctx, &m.Service, nil, false); err != nil {
		return nil, err
	}
	return o.control.Catalog.Remove(ctx, m, caller(ctx).Name)
}

// ReplaceMembers switches a service to new members.
func (o *operator) ReplaceMembers(
	ctx context.Context, m *operatorv1.ReplaceMembersRequest,
) (*operatorv1.ChangeMembersResponse, error) {
	if err := o.confineService(ctx, &m.Service, m.GetAddresses(), true); err != nil {
		return nil, err
	}
	return o.control.Deploys.Replace(ctx, m, caller(ctx).Name)
}

// Deploy switches a service to new members, unless they are worse than the old ones.
func (o *operator) Deploy(m *operatorv1.DeployRequest, stream grpc.ServerStreamingServer[operatorv1.DeployEvent]) error {
	ctx := stream.Context()
	if err := checkOptions(ctx, &operatorv1.ApplyOptions{Message: m.GetMessage()}); err != nil {
		return err
	}
	if m.GetRollback() {
		audit.Describe(ctx, "service %.200q: previous members", m.GetService())
		since, err := o.confineHistory(ctx, &m.Service)
		if err != nil {
			return err
		}
		if m.Addresses, err = o.control.Deploys.Previous(m.GetService(), since); err != nil {
			return err
		}
	}
	if err := o.confineService(ctx, &m.Service, m.GetAddresses(), true); err != nil {
		return err
	}
	result, err := o.control.Deploys.Deploy(ctx, m, caller(ctx).Name, func(line string) {
		_ = stream.Send(&operatorv1.DeployEvent{Progress: line}) // a failure cancels ctx
	})
	if err != nil {
		return err
	}
	result.Deploy.Service = strings.TrimPrefix(m.GetService(), teams.Qualify(teamOf(ctx), ""))
	return stream.Send(result)
}

// ListDeploys returns the finished deploys that the caller may see.
func (o *operator) ListDeploys(
	m *operatorv1.ListDeploysRequest, stream grpc.ServerStreamingServer[operatorv1.ListDeploysResponse],
) error {
	ctx, service := stream.Context(), m.GetService()
	since, err := o.confineHistory(ctx, &service)
	if err != nil {
		return err
	}
	if m.GetService() == "" {
		service = ""
	}
	rows := keep(o.control.Deploys.History(service), func(row *operatorv1.DeploySummary) (own bool) {
		row.Service, own = strings.CutPrefix(row.GetService(), teams.Qualify(teamOf(ctx), ""))
		return own && !row.GetStarted().AsTime().Before(since)
	})
	if m.GetLimit() > 0 {
		rows = rows[:min(len(rows), int(m.GetLimit()))]
	}
	return sendRows(rows, func(part []*operatorv1.DeploySummary) error {
		return stream.Send(&operatorv1.ListDeploysResponse{Deploys: part})
	})
}

// confineHistory qualifies the service name in a team's request, and returns when the team was created: earlier deploys
// belong to a deleted team of the same name.
func (o *operator) confineHistory(ctx context.Context, service *string) (since time.Time, err error) {
	if err := o.confineService(ctx, service, nil, false); err != nil || teamOf(ctx) == "" {
		return since, err
	}
	t, err := o.control.Teams.Get(teamOf(ctx))
	return t.Created, err
}

// Per-team service limits. They are needed because the store's entry limit is shared by all owners.
const (
	maxTeamServices = 200
	maxTeamMembers  = model.MaxEndpoints
)

// confineService qualifies the service name in a team's request, and validates any added addresses, which
// may replace the current members.
func (o *operator) confineService(ctx context.Context, service *string, added []string, replace bool) error {
	if teamOf(ctx) == "" {
		return nil
	}
	t, err := o.control.Teams.Get(teamOf(ctx))
	if err != nil {
		return err
	}
	audit.Describe(ctx, "service %.200q", *service)
	name := strings.TrimPrefix(*service, teams.Qualify(t.Name, ""))
	if strings.Contains(name, "/") {
		return fmt.Errorf("service %.200q is %w", name, teams.ErrOutsideGrant)
	}
	if *service = teams.Qualify(t.Name, name); len(added) == 0 {
		return nil
	}
	cluster := o.control.Teams.Cluster()
	for _, address := range added {
		if err := t.CheckEndpoint(cluster, address); err != nil {
			return fmt.Errorf("%w; %w", err, teams.ErrRefused)
		}
	}
	all, err := o.control.Catalog.Services()
	if err != nil {
		return err
	}
	return checkServiceLimits(t.Name, all, *service, added, replace)
}

// checkServiceLimits returns an error if adding addresses to a service exceeds the team's limits. A heartbeat adds
// nothing, and therefore succeeds even while the pending members of a replacement exceed the limit.
func checkServiceLimits(team string, all []*operatorv1.ServiceSummary, service string, added []string, replace bool) error {
	services, members := map[string]bool{service: true}, map[[2]string]bool{}
	for _, s := range all {
		for _, m := range s.GetMembers() {
			if teams.Owns(team, s.GetName()) && m.GetNode() == "" && !(replace && s.GetName() == service) { // containers do not count
				services[s.GetName()], members[[2]string{s.GetName(), m.GetAddress()}] = true, true
			}
		}
	}
	before := len(members)
	for _, address := range added {
		members[[2]string{service, address}] = true
	}
	if len(services) > maxTeamServices || len(members) > max(maxTeamMembers, before) {
		return fmt.Errorf("a team is limited to %d services and %d members; %w",
			maxTeamServices, maxTeamMembers, teams.ErrRefused)
	}
	return nil
}

// ownServices filters m down to the team's services and routes, and strips the team prefix from the service
// names.
func ownServices(t teams.Team, m *operatorv1.ListServicesResponse) error {
	m.Services = keep(m.Services, func(s *operatorv1.ServiceSummary) (own bool) {
		s.Name, own = strings.CutPrefix(s.GetName(), teams.Qualify(t.Name, ""))
		s.Routes = keep(s.Routes, func(route string) bool { return teams.Owns(t.Name, route) })
		return own
	})
	return nil
}
