package api

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/teams"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Teams may call exactly the methods that their roles allow, except those listed here.
func TestTeamRulesMatchTheRoles(t *testing.T) {
	excluded := map[string]bool{operatorv1.Operator_RenewCertificate_FullMethodName: true}
	for name, row := range rpcs {
		if got, want := row.team.allowed, cmp.Or(row.team.role, row.role).AllowsTeam() && !excluded[name]; got != want {
			t.Errorf("teams may call %s: got %t, want %t", name, got, want)
		}
	}
}

// member creates a team and connects with a context of it.
func (s *site) member(t *testing.T, team string, role identity.Role) *grpc.ClientConn {
	t.Helper()
	admin := s.operator(t)
	_, err := operatorv1.NewOperatorClient(admin).CreateTeam(deadline(t), &operatorv1.CreateTeamRequest{
		Name: team, Grant: &operatorv1.Grant{Hosts: []string{team + ".test"}},
	})
	if err != nil {
		t.Fatal(err)
	}
	request, err := identity.NewContextRequest()
	if err != nil {
		t.Fatal(err)
	}
	m, err := operatorv1.NewAccessClient(admin).CreateContext(deadline(t), &operatorv1.CreateContextRequest{
		Name: "member", Role: role.String(), Team: team, CertificateRequest: request.DER,
	})
	if err != nil {
		t.Fatal(err)
	}
	made, err := request.Context(m.GetCluster(), m.GetEndpoints(), m.GetCertificate(), m.GetCaCertificates())
	if err != nil {
		t.Fatal(err)
	}
	config, err := made.ClientTLS()
	if err != nil {
		t.Fatal(err)
	}
	return s.dial(t, credentials.NewTLS(config))
}

func TestTeamCallsOnlyAllowedMethods(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		conn := newSite(t).member(t, "shop", identity.RoleEditor)
		for _, m := range methods() {
			if rpcs[m.name].role == anonymous {
				continue
			}
			err := call(t, conn, m)
			// A method that ran may still refuse the object that the empty request names.
			ran := status.Code(err) != codes.PermissionDenied || strings.Contains(err.Error(), teams.ErrOutsideGrant.Error())
			if ran != rpcs[m.name].team.allowed || status.Code(err) == codes.Internal {
				t.Errorf("%s: got %v, want allowed: %v", m.name, err, rpcs[m.name].team.allowed)
			}
		}
	})
}

func TestUnlistedMethodIsDeniedToTeams(t *testing.T) {
	err := selectTeam(context.Background(), &identity.Peer{Name: "alice", ActsFor: "shop"}, "/new.Service/Method")
	checkCode(t, err, codes.PermissionDenied, "teams cannot run this command")
}

func TestMemberCannotSelectAnotherTeam(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		s.member(t, "blog", identity.RoleViewer)
		c := operatorv1.NewOperatorClient(s.member(t, "shop", identity.RoleEditor))
		for team, want := range map[string]codes.Code{"shop": codes.OK, "blog": codes.PermissionDenied, "": codes.InvalidArgument} {
			ctx := metadata.AppendToOutgoingContext(deadline(t), operatorv1.TeamKey, team)
			m, err := c.ListTeams(ctx, &operatorv1.ListTeamsRequest{})
			if status.Code(err) != want || err == nil && (len(m.GetTeams()) != 1 || m.GetTeams()[0].GetName() != "shop") {
				t.Errorf("team %q: got %v, %v, want %v and only its own team", team, m, err, want)
			}
		}
	})
}

func TestContextOfDeletedTeamStaysRevoked(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		old := s.member(t, "shop", identity.RoleEditor)
		_, err := operatorv1.NewOperatorClient(s.operator(t)).DeleteTeam(deadline(t), &operatorv1.DeleteTeamRequest{Name: "shop"})
		if err != nil {
			t.Fatal(err)
		}
		if err := listControls(t, s.member(t, "shop", identity.RoleEditor)); err != nil {
			t.Errorf("the new team's context: %v", err)
		}
		checkCode(t, listControls(t, old), codes.Unauthenticated, "revoked")
	})
}

func TestContextOfLostTeamDoesNotWorkForANewOne(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		old := s.member(t, "shop", identity.RoleEditor)
		if err := s.control.Teams.Remove(deadline(t), "shop"); err != nil { // as a restore does
			t.Fatal(err)
		}
		s.member(t, "shop", identity.RoleEditor)
		checkCode(t, listControls(t, old), codes.Unauthenticated, "revoked")
	})
}

func TestServiceLimitsCountOnlyTheTeamsMembers(t *testing.T) {
	var all []*operatorv1.ServiceSummary
	for i := range maxTeamServices {
		members := []*operatorv1.ServiceMember{{Address: "10.0.0.1:80"}}
		all = append(all, &operatorv1.ServiceSummary{Name: fmt.Sprint("shop/", i), Members: members})
	}
	for _, tc := range []struct {
		team, service string
		allowed       bool
	}{{"shop", "shop/0", true}, {"shop", "shop/new", false}, {"blog", "blog/new", true}} {
		if err := checkServiceLimits(tc.team, all, tc.service, []string{"10.0.0.2:80"}, false); (err == nil) != tc.allowed {
			t.Errorf("%s: got %v, want allowed: %v", tc.service, err, tc.allowed)
		}
	}
}

func TestOnlyATeamsEditorsMayCloseItsRoutes(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		request := &operatorv1.BeginMaintenanceRequest{Route: "web", Lasts: durationpb.New(time.Hour)}
		shop := operatorv1.NewOperatorClient(s.member(t, "shop", identity.RoleEditor))
		const text = "server: {reverse_proxy: [{name: web, hosts: [shop.test], host: a}]}"
		if _, err := applyConfig(t, shop, document(part("", text))...); err != nil {
			t.Fatal(err)
		}
		if _, err := shop.BeginMaintenance(deadline(t), request); err != nil {
			t.Errorf("the team's editor: %v", err)
		}
		request.Route = "shop/web"
		for name, conn := range map[string]*grpc.ClientConn{
			"another team": s.member(t, "blog", identity.RoleEditor), "an editor without a team": s.user(t, identity.RoleEditor),
			"a planner": s.user(t, identity.RolePlanner),
		} {
			ctx, c := deadline(t), operatorv1.NewOperatorClient(conn)
			if name == "a planner" {
				ctx = metadata.AppendToOutgoingContext(ctx, operatorv1.TeamKey, "shop")
			}
			_, errBegin := c.BeginMaintenance(ctx, request)
			_, errEnd := c.EndMaintenance(ctx, &operatorv1.EndMaintenanceRequest{Route: "shop/web"})
			if status.Code(errBegin) != codes.PermissionDenied || status.Code(errEnd) != codes.PermissionDenied {
				t.Errorf("%s: got %v and %v, want both denied", name, errBegin, errEnd)
			}
		}
	})
}

func TestTeamReplacesMoreThanHalfOfItsMemberLimit(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		c := operatorv1.NewOperatorClient(s.member(t, "shop", identity.RoleEditor))
		addresses := func(network int) (all []string) {
			for i := range 6000 {
				all = append(all, fmt.Sprintf("10.%d.%d.%d:80", network, i/250, i%250+1))
			}
			return all
		}
		for network := range 2 {
			m, err := c.ReplaceMembers(deadline(t), &operatorv1.ReplaceMembersRequest{Service: "api", Addresses: addresses(network)})
			if got := len(m.GetRemoved()); err != nil || got != 6000*network {
				t.Fatalf("replacement %d: got %d removed members, %v, want %d", network, got, err, 6000*network)
			}
		}
		if got, want := s.control.Catalog.ManualMembers()["shop/api"], slices.Sorted(slices.Values(addresses(1))); !slices.Equal(got, want) {
			t.Errorf("got %d members, want only the 6000 new ones", len(got))
		}
		_, err := c.ReplaceMembers(deadline(t), &operatorv1.ReplaceMembersRequest{Service: "other", Addresses: addresses(2)})
		checkCode(t, err, codes.FailedPrecondition, "limited to")
	})
}

func TestNewTeamSeesNoRecordsOfADeletedTeam(t *testing.T) {
	team := teams.Team{Name: "shop", Created: time.Now(), CreatedAfter: 7}
	for _, old := range []bool{true, false} {
		at, revision := team.Created.Add(time.Second), uint64(8)
		if old {
			at, revision = team.Created.Add(-time.Second), 7
		}
		request := &fleetv1.FailedRequest{Route: "shop/web", Begun: timestamppb.New(at)}
		if err := ownFailure(team, &operatorv1.ExplainFailureResponse{Request: request}); (err != nil) != old {
			t.Errorf("failure before the team existed: %v: got %v", old, err)
		}
		rollout := &operatorv1.RolloutStatus{Team: "shop", Revision: revision, Reason: "shop/web fails"}
		err := ownRollout(team, &operatorv1.GetRolloutResponse{Rollout: rollout})
		if err != nil || strings.Contains(rollout.String(), "shop") == old {
			t.Errorf("rollout before the team existed: %v: got %v, %v", old, rollout, err)
		}
	}
}
