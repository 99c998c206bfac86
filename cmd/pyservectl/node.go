package main

import (
	"context"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func newNodeCommand(s *settings) *cobra.Command {
	revoke := &cobra.Command{
		Use:     "revoke NAME",
		Aliases: []string{"forget"}, ValidArgsFunction: s.completeOne(nodeNames),
		Short: "Remove a node from the cluster",
		Long: `Remove a node from the cluster: disconnect it, revoke its certificate and remove it from status. Use
this for a compromised node, or for a decommissioned node that keeps the cluster from converging.

The node serves its last config until it is stopped, and it still has the gossip keys; see
"pyservectl gossip rotate". A new node can join under the same name with a join token.`,
		Example: `  pyservectl node revoke edge-7`,
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return s.revoke(cmd, func(ctx context.Context, c operatorv1.AccessClient, repeated bool) error {
				m, err := c.RevokeNode(ctx, &operatorv1.RevokeNodeRequest{Name: args[0]})
				if repeated && status.Code(err) == codes.NotFound {
					return s.printDone(cmd, "node", args[0], "is no longer registered")
				}
				if err != nil {
					return client.RPCError(err)
				}
				what := "revoked"
				if m.GetConnected() {
					what = "revoked and disconnected"
				}
				return s.printDone(cmd, "node", args[0], what)
			})
		},
	}
	return group("node", "Remove nodes from the cluster", `  pyservectl node revoke edge-7`, revoke)
}
