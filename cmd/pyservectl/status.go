package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func newStatusCommand(s *settings) *cobra.Command {
	var watch, all, strict bool
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the state of each node and the cluster's problems",
		Long: `Show the state of each node, as reported by the control node and gossip, and the cluster's problems:
for example failing or unmatched requests, a route without a healthy backend, an expiring certificate
or broken gossip. Each cause is listed once, with its effects and the next command. Notices, such as
a rise in latency or a running deploy, may be intended.

The exit code is 0 if the cluster has converged, meaning that every node serves the active revision,
and 1 otherwise. With --strict, any problem, but no notice, also results in exit code 1.

Nodes that have been disconnected for longer than the control node's --forget-after, by default an
hour, are shown only with --all. They can reconnect at any time.`,
		Example: `  pyservectl status
  pyservectl status -w
  pyservectl status --strict -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if watch {
				return s.watchStatus(cmd, strict)
			}
			return s.status(cmd, all, strict)
		},
	}
	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "watch for changes until interrupted")
	cmd.Flags().BoolVar(&all, "all", false, "include nodes disconnected for longer than the control node's --forget-after")
	cmd.Flags().BoolVar(&strict, "strict", false, "also exit with code 1 if there are problems")
	cmd.MarkFlagsMutuallyExclusive("watch", "all")
	return cmd
}

func (s *settings) status(cmd *cobra.Command, all, strict bool) error {
	return s.withClient(cmd, func(ctx context.Context, c *client.Conn) error {
		m, err := c.GetStatus(ctx, &operatorv1.GetStatusRequest{All: all})
		if err != nil {
			return client.RPCError(err)
		}
		status := report.StatusOf(m)
		status.AddProblems(ctx, c)
		if err := report.PrintStatus(s.output, cmd.OutOrStdout(), status); err != nil {
			return err
		}
		return status.ExitError(strict)
	})
}

// watchStatus prints each new status until interrupted. The last status determines the exit code. --timeout
// applies to connecting and to each problem check.
func (s *settings) watchStatus(cmd *cobra.Command, strict bool) error {
	defer output.CancelOnClosedPipe(cmd)()
	var last *report.Status
	out := cmd.OutOrStdout()
	err := s.dialer.KeepConnected(cmd.Context(), cmd.ErrOrStderr(), func(c *client.Conn) error {
		return report.FollowStatus(cmd.Context(), c, s.dialer.Timeout, func(status report.Status) error {
			s.output.StartScreen(out, last == nil)
			last = &status
			return report.PrintStatus(s.output, out, status)
		})
	})
	if err != nil {
		return err
	}
	return last.ExitError(strict)
}
