package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/cmd/internal/terminal"
	"github.com/pyserve/pyserve/control/identity"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func newContextCommand(s *settings) *cobra.Command {
	var role string
	var team teamName
	var ttl time.Duration
	create := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a context for a user or program",
		Long: `Create a context for a user or program and print it. Save it to a file and pass that file with
--context. The private key is generated locally and never leaves this machine. To revoke the context
before it expires, use "pyservectl context revoke".

Each role includes the permissions of the roles listed above it:
  viewer    read: status, get, history, diff, explain, why, events
  planner   preview a change: plan, apply --dry-run
  editor    change the config: apply, rollback
  operator  take out of service: node drain, backend drain, maintenance
  admin     manage access: tokens, contexts, node revoke, keys, audit`,
		Example: `  pyservectl context create alice --role editor > alice.yaml
  pyservectl context create dashboard --role viewer --ttl 8760h > dashboard.yaml`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if _, err := identity.ParseUserRole(role); err != nil {
				return fmt.Errorf("--role: %w", err)
			}
			request, err := identity.NewContextRequest()
			if err != nil {
				return err
			}
			return s.withAccess(cmd, func(ctx context.Context, c operatorv1.AccessClient) error {
				m, err := c.CreateContext(ctx, &operatorv1.CreateContextRequest{
					Name: args[0], Role: role, Ttl: durationpb.New(ttl), CertificateRequest: request.DER, Team: string(team),
				})
				if err != nil {
					return client.RPCError(err)
				}
				made, err := request.Context(m.GetCluster(), m.GetEndpoints(), m.GetCertificate(), m.GetCaCertificates())
				if err != nil {
					return fmt.Errorf("control node issued an invalid context: %w", err)
				}
				if team != "" && !isConfined(m.GetCertificate()) {
					return fmt.Errorf("the control node does not support teams: upgrade it, and run pyservectl context revoke %s",
						args[0])
				}
				if err := s.printContext(cmd.OutOrStdout(), made); err != nil {
					return lostSecret("context", args[0], err)
				}
				fmt.Fprintf(cmd.ErrOrStderr(), "context for %s, role %s, expires %s\n", args[0], role,
					m.GetExpires().AsTime().Format(time.RFC3339))
				return nil
			})
		},
	}
	create.Flags().StringVar(&role, "role", "", "role to grant: viewer, planner, editor, operator or admin (required)")
	create.Flags().Var(&team, "team", "restrict the context to this `TEAM`; the role must be viewer, planner or editor")
	create.Flags().DurationVar(&ttl, "ttl", 90*24*time.Hour, "validity period, at most two years")
	return group("context", "Create and revoke contexts for users and programs",
		`  pyservectl context create alice --role editor > alice.yaml
  pyservectl get contexts
  pyservectl context revoke alice`, create, newContextRevokeCommand(s))
}

func newGetContextsCommand(s *settings) *cobra.Command {
	return &cobra.Command{
		Use: "contexts", Aliases: []string{"context"}, Short: "Show the unexpired contexts",
		Example: "  pyservectl get contexts", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return s.withAccess(cmd, func(ctx context.Context, c operatorv1.AccessClient) error {
				m, err := c.ListContexts(ctx, &operatorv1.ListContextsRequest{})
				if err != nil {
					return client.RPCError(err)
				}
				contexts := []report.Context{}
				for _, c := range m.GetContexts() {
					contexts = append(contexts, report.Context{
						Name: c.GetName(), Role: c.GetRole(), Issued: c.GetIssued().AsTime().Format(time.RFC3339),
						Expires: c.GetExpires().AsTime().Format(time.RFC3339), Author: c.GetAuthor(), Revoked: c.GetRevoked(),
						EndsWithRotation: c.GetEndsWithRotation(), Refused: c.GetRefused(), Team: c.GetTeam(),
					})
				}
				return report.PrintContexts(s.output, cmd.OutOrStdout(), contexts, m.GetRevokedNames())
			})
		},
	}
}

func newContextRevokeCommand(s *settings) *cobra.Command {
	return &cobra.Command{
		Use:   "revoke NAME",
		Short: "Revoke all contexts with the given name",
		Long: `Revoke all existing contexts with the given name. Control nodes reject them and abort their
in-flight calls. The name can be reused immediately. It need not appear in "get contexts", so you
can also revoke a context that is newer than the backup from which the cluster was restored.

"admin" is the name of the contexts in the control nodes' data directories. After it is revoked,
each control node writes a new admin.yaml, immediately or on its next start, so access to a data
directory still grants access to the cluster. Copies of the old admin.yaml stop working.`,
		Example: `  pyservectl context revoke alice`,
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return s.revoke(cmd, func(ctx context.Context, c operatorv1.AccessClient, repeated bool) error {
				m, err := c.RevokeContext(ctx, &operatorv1.RevokeContextRequest{Name: args[0]})
				if err != nil {
					return client.RPCError(err)
				}
				what := "revoked"
				if m.GetUnknown() {
					fmt.Fprintf(cmd.ErrOrStderr(), "warning: the cluster has no record of a context named %q; any "+
						"certificate with that name is now rejected. Check the spelling with pyservectl get contexts\n",
						args[0])
				} else if n := len(m.GetRevoked()); n != 1 && !repeated {
					what = fmt.Sprintf("revoked (%d valid contexts)", n)
				}
				return s.printDone(cmd, "context", args[0], what)
			})
		},
	}
}

// whoamiOutput is the JSON output of whoami.
type whoamiOutput struct {
	Name        string `json:"name"`
	Role        string `json:"role"`
	Team        string `json:"team"`
	ClusterName string `json:"cluster_name"`
	ClusterID   string `json:"cluster_id"`
	Expires     string `json:"expires"`
	Context     string `json:"context"`
}

func newWhoamiCommand(s *settings) *cobra.Command {
	return &cobra.Command{
		Use:   "whoami",
		Short: "Show your name, role, team and cluster",
		Long: `Show the name, role, team, cluster and expiry of the context in use, and where it was found. The
command contacts a control node, so it fails if the context is revoked or has expired.`,
		Example: "  pyservectl whoami",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return s.withClient(cmd, func(ctx context.Context, c *client.Conn) error {
				expires, err := c.Context.ExpiresAt()
				if err != nil {
					return err
				}
				w := whoamiOutput{ClusterID: c.Context.Cluster, Context: c.ContextSource}
				w.Expires = expires.Format(time.RFC3339)
				w.Name, w.Role, w.Team = c.Context.User()
				if w.ClusterName, err = clusterName(ctx, c); err != nil {
					return err
				}
				return s.output.Show(cmd.OutOrStdout(), output.View{Value: w, Names: []string{w.Name}, Table: w.table})
			})
		},
	}
}

func (w whoamiOutput) table(out io.Writer) error {
	return output.Table(out, []string{"NAME", "ROLE", "TEAM", "CLUSTER", "EXPIRES", "CONTEXT"},
		[][]string{{w.Name, w.Role, cmp.Or(w.Team, "-"), cmp.Or(w.ClusterName, w.ClusterID), w.Expires, w.Context}})
}

// printContext prints a context as YAML or JSON. Both are valid context files.
func (s *settings) printContext(out io.Writer, c *identity.Context) error {
	if err := restrictToOwner(out); err != nil {
		return err
	}
	if s.output == "name" {
		return errors.New("-o name is not supported by context create")
	}
	if s.output == "json" {
		return s.output.Print(out, map[string]any{
			"cluster": c.Cluster, "endpoints": c.Endpoints, "ca": c.CA, "certificate": c.Certificate, "key": c.Key,
		})
	}
	data, err := c.Encode()
	if err != nil {
		return err
	}
	_, err = terminal.Verbatim(out).Write(data)
	return err
}
