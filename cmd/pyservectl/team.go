package main

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// teamCommands lists the commands that accept --team.
var teamCommands = []string{
	"apply", "plan", "diff", "rollback", "history", "get config", "get routes", "get backends", "get services", "events",
	"purge", "service add", "service remove", "service replace", "status", "why", "get failures",
	"rollout abort", "rollout promote", "rollout resume",
	"maintenance", "maintenance end", "test",
}

// registerTeamFlags adds --team to the teamCommands below cmd.
func (s *settings) registerTeamFlags(cmd *cobra.Command, path string) {
	for _, sub := range cmd.Commands() {
		if slices.Contains(teamCommands, path+sub.Name()) {
			sub.Flags().Var((*teamName)(&s.dialer.Team), "team", "act on behalf of this `TEAM`; implied by a team's context")
		}
		s.registerTeamFlags(sub, path+sub.Name()+" ")
	}
}

// teamName is the value of --team. An empty value, as from an unset variable, must not select the whole cluster.
type teamName string

func (t *teamName) String() string { return string(*t) }
func (t *teamName) Type() string   { return "team" }

func (t *teamName) Set(name string) error {
	if name == "" {
		return errors.New("must not be empty")
	}
	*t = teamName(name)
	return nil
}

func newTeamCommand(s *settings) *cobra.Command {
	return group("team", "Create, update and delete teams",
		`  pyservectl team create shop --hosts 'shop.example.com,*.shop.example.com'
  pyservectl context create alice --role editor --team shop > alice.yaml
  pyservectl get teams`, newTeamCreateCommand(s), newTeamUpdateCommand(s), newTeamDeleteCommand(s))
}

func registerGrant(cmd *cobra.Command, g *operatorv1.Grant) {
	f := cmd.Flags()
	f.StringSliceVar(&g.Hosts, "hosts", nil, "host names and wildcards that the team may serve, `HOST[,...]`")
	f.StringSliceVar(&g.Paths, "paths", nil, "limit the team to these path prefixes of its hosts, `PREFIX[,...]`")
	f.StringSliceVar(&g.Backends, "backends", nil, "networks and host names that the team's routes may contact, "+
		"`CIDR[,...]` (default: any address except the cluster's ports)")
	f.StringSliceVar(&g.Allow, "allow", nil, "additional resources the team may use, `KIND:NAME[,...]`: "+
		"unix:DIR, dir:DIR, srv:NAME, consul:NAME, kubernetes:NAMESPACE/NAME; names may contain *")
}

func newTeamCreateCommand(s *settings) *cobra.Command {
	g := &operatorv1.Grant{}
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a team and grant it hosts",
		Long: `Create a team and grant it hosts, or path prefixes of hosts. The team then applies its own routes
within that grant, and inherits the auth and ip options that the cluster's config sets for them.

Exit code 1 means that the team exists, or that the grant overlaps another team's.`,
		Example: `  pyservectl team create shop --hosts 'shop.example.com,*.shop.example.com'
  pyservectl team create blog --hosts www.example.com --paths /blog \
    --backends 10.2.0.0/16`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return s.changeTeam(cmd, args[0], func(ctx context.Context, c *client.Conn) (string, error) {
				_, err := c.CreateTeam(ctx, &operatorv1.CreateTeamRequest{Name: args[0], Grant: g})
				return "created", err
			})
		},
	}
	registerGrant(cmd, g)
	return cmd
}

func newTeamUpdateCommand(s *settings) *cobra.Command {
	g := &operatorv1.Grant{}
	cmd := &cobra.Command{
		Use:   "update NAME",
		Short: "Change a team's grant",
		Long: `Change a team's grant. Each flag replaces its list, and an empty value clears it. Other lists are
unchanged.

Exit code 1 means that the team's routes or services would be outside the new grant, or that the
grant overlaps another team's.`,
		Example: `  pyservectl team update shop --hosts shop.example.com,shop.example.org
  pyservectl team update shop --allow 'kubernetes:shop/*' --backends ''`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			fields := slices.DeleteFunc([]string{"hosts", "paths", "backends", "allow"}, func(name string) bool {
				return !cmd.Flags().Changed(name)
			})
			if len(fields) == 0 {
				return errors.New("nothing to change: pass --hosts, --paths, --backends or --allow")
			}
			return s.changeTeam(cmd, args[0], func(ctx context.Context, c *client.Conn) (string, error) {
				_, err := c.UpdateTeam(ctx, &operatorv1.UpdateTeamRequest{Name: args[0], Grant: g, Fields: fields})
				return "updated", err
			})
		},
	}
	registerGrant(cmd, g)
	return cmd
}

func newTeamDeleteCommand(s *settings) *cobra.Command {
	return &cobra.Command{
		Use:   "delete NAME",
		Short: "Delete a team and its routes",
		Long: `Delete a team. This removes its routes in a new revision, removes its services and revokes its
contexts. A rollback does not restore them; to keep the config, run "get config --team NAME" first.`,
		Example: `  pyservectl team delete shop`,
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return s.changeTeam(cmd, args[0], func(ctx context.Context, c *client.Conn) (string, error) {
				m, err := c.DeleteTeam(ctx, &operatorv1.DeleteTeamRequest{Name: args[0]})
				if m.GetRoutes() > 0 && !s.output.Structured() {
					return "deleted, with " + output.Count(int(m.GetRoutes()), "route"), err
				}
				return "deleted", err
			})
		},
	}
}

// changeTeam runs call, which changes the named team, and prints the result.
func (s *settings) changeTeam(cmd *cobra.Command, name string, call func(context.Context, *client.Conn) (string, error)) error {
	return s.withClient(cmd, func(ctx context.Context, c *client.Conn) error {
		done, err := call(ctx, c)
		switch status.Code(err) {
		case codes.OK:
			return s.printDone(cmd, "team", name, done)
		case codes.FailedPrecondition, codes.NotFound:
			fmt.Fprintln(cmd.ErrOrStderr(), "pyservectl:", output.Printable(client.RPCError(err).Error()))
			return report.ErrNegative
		}
		return client.RPCError(err)
	})
}

// isConfined reports whether a certificate is restricted to a team. Older control nodes ignore the requested
// team when they issue a certificate.
func isConfined(der []byte) bool {
	c, err := x509.ParseCertificate(der)
	return err == nil && len(c.URIs) == 1 && strings.Contains(c.URIs[0].Path, "@")
}
