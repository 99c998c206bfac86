package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/config/model"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func newClusterCommand(s *settings) *cobra.Command {
	const example = `  pyservectl cluster rename production`
	return group("cluster", "Rename the cluster, or put a restored one in charge", example, newTakeOverCommand(s), &cobra.Command{
		Use:   "rename NAME",
		Short: "Set the cluster's name",
		Long: `Set the cluster's name, which status, plan, apply and the dashboard show. A config with "cluster: NAME"
can be applied only to the cluster with that name. Contexts and tokens remain valid.`,
		Example: example,
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := model.CheckClusterName(args[0]); err != nil {
				return err
			}
			return s.withClient(cmd, func(ctx context.Context, c *client.Conn) error {
				if _, err := c.RenameCluster(ctx, &operatorv1.RenameClusterRequest{Name: args[0]}); err != nil {
					return client.RPCError(err)
				}
				if s.output.Structured() || s.output == "name" {
					return s.printDone(cmd, "cluster", args[0], "renamed")
				}
				_, err := fmt.Fprintln(cmd.OutOrStdout(), "cluster renamed to", args[0])
				return err
			})
		},
	})
}

func newTakeOverCommand(s *settings) *cobra.Command {
	return &cobra.Command{
		Use:   "take-over",
		Short: "Put a restored cluster in charge",
		Long: `A restored cluster that finds the original still running leaves its nodes, DNS records and
certificates alone. This command makes it accept those nodes and manage the records and certificates.
Stop the original control nodes first.`,
		Example: `  pyservectl cluster take-over`,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return s.withAccess(cmd, func(ctx context.Context, c operatorv1.AccessClient) error {
				m, err := c.TakeOver(ctx, &operatorv1.TakeOverRequest{})
				if err != nil {
					return client.RPCError(err)
				}

				state := "already in charge"
				if m.GetChanged() {
					state = "now in charge"
				}
				if s.output.Structured() || s.output == "name" {
					return s.printDone(cmd, "cluster", "", state)
				}
				_, err = fmt.Fprintln(cmd.OutOrStdout(), "this cluster is", state)
				return err
			})
		},
	}
}

// clusterName returns the cluster's name, or "". Control nodes before 0.3.0 have no name.
func clusterName(ctx context.Context, c *client.Conn) (string, error) {
	m, err := c.GetCluster(ctx, &operatorv1.GetClusterRequest{})
	if err != nil && status.Code(err) != codes.Unimplemented {
		return "", client.RPCError(err)
	}
	return m.GetName(), nil
}

// showCluster fetches the cluster's name and sets it on v, along with what the caller may do.
func showCluster(ctx context.Context, c *client.Conn, v *report.ApplyView) error {
	v.CannotSkip = c.Member
	name, err := clusterName(ctx, c)
	if err == nil {
		v.SetCluster(name)
	}
	return err
}
