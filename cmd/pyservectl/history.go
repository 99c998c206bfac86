package main

import (
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/config/endpointlist"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func newHistoryCommand(s *settings) *cobra.Command {
	limit, service := uint32(0), ""
	cmd := &cobra.Command{
		Use:   "history",
		Short: "List revisions, newest first",
		Long: `List revisions, newest first, with their time, author and message.

The configs of the last 200 revisions are kept for rollbacks. Older revisions remain in the list but
cannot be restored.

A revision whose rollout in waves was rolled back or aborted is listed with the reason, in JSON
under "rolled_back". It never became active, so you cannot roll back to it.

With --service, it lists the last 20 deploys and replacements of that service instead.`,
		Example: `  pyservectl history
  pyservectl history --limit 10 -o json
  pyservectl history --service api`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := endpointlist.CheckService(service); err != nil && cmd.Flags().Changed("service") {
				return err
			}
			return s.withClient(cmd, func(ctx context.Context, c *client.Conn) error {
				if service != "" {
					return report.ShowDeploys(ctx, s.output, c, service, limit, cmd.OutOrStdout())
				}
				return report.ShowHistory(ctx, s.output, c, limit, cmd.OutOrStdout())
			})
		},
	}
	cmd.Flags().Uint32Var(&limit, "limit", 0, "show only the last `N` entries; 0 shows all")
	cmd.Flags().StringVar(&service, "service", "", "list the deploys of the service `NAME`")
	s.completeFlag(cmd, "service", serviceNames)
	return cmd
}

func newRollbackCommand(s *settings) *cobra.Command {
	flags := applyFlags{}
	cmd := &cobra.Command{
		Use: "rollback [REV]", ValidArgsFunction: s.completeOne(revisions),
		Short: "Roll back to an earlier revision",
		Long: `Roll back to revision REV, by default the revision before the active one. Without REV, it never returns
to a revision that was rolled back automatically, and changes nothing for 15 minutes after that.

A rollback creates a new revision with the old content and applies it as usual: every connected node
prepares it first, and nothing changes if any node fails. All nodes then switch at once.
Intermediate revisions stay in the history, so a rollback can itself be rolled back.

During a rollout in waves, a rollback without REV aborts the rollout and reverts all nodes to the
active revision.`,
		Example: `  pyservectl rollback
  pyservectl rollback 7 --message "shop v2 loses carts"
  pyservectl rollback 7 --dry-run`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			revision, err := revisionArgument(args)
			if err != nil {
				return err
			}
			return s.rollback(cmd, revision, flags)
		},
	}
	flags.register(cmd)
	s.completeFlag(cmd, "skip", nodeNames)
	cmd.Flags().Lookup("message").Usage = `message to record in the history (default "rollback to revision REV")`
	return cmd
}

// revisionArgument parses REV, returning 0 if it is absent.
func revisionArgument(args []string) (uint64, error) {
	if len(args) == 0 {
		return 0, nil
	}
	revision, err := strconv.ParseUint(args[0], 10, 64)
	if err != nil || revision == 0 {
		return 0, fmt.Errorf("invalid revision %q: use a number from pyservectl history", args[0])
	}
	return revision, nil
}

func (s *settings) rollback(cmd *cobra.Command, revision uint64, flags applyFlags) error {
	ctx, _, cancel := s.withRolloutTimeout(cmd.Context())
	defer cancel()
	request := &operatorv1.RollbackRequest{Revision: revision, Options: s.applyOptions(flags)}
	v := report.NewApplyView(s.output, cmd.OutOrStdout(), cmd.ErrOrStderr(), "stored config", nil)
	err := s.dialer.Retry(ctx, cmd.ErrOrStderr(), func(c *client.Conn) error {
		v.Restart()
		v.CannotSkip = c.Member
		stream, err := c.Rollback(ctx, request)
		if err != nil {
			return client.RPCError(err)
		}
		return report.FollowApply(cmd.Context(), s.output, stream, v)
	})
	return timeoutError(cmd, ctx, err)
}
