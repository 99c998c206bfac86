package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func newAuditCommand(s *settings) *cobra.Command {
	limit := 0
	cmd := &cobra.Command{
		Use:   "audit",
		Short: "Show and verify the audit log",
		Long: `Show the audit log, oldest entry first, and verify it. Each entry contains the hash of the previous
entry. The whole chain is verified regardless of --limit. Exit code 1 means that an entry was
modified, removed or inserted.

The last line shows the number and hash of the newest entry. Store it elsewhere to prove later that
the chain up to that entry was not rewritten.`,
		Example: `  pyservectl audit --limit 20
  pyservectl audit -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if limit < 0 {
				return fmt.Errorf("--limit must not be negative: %d", limit)
			}
			return s.withAccess(cmd, func(ctx context.Context, c operatorv1.AccessClient) error {
				anchor, entries, err := report.FetchAudit(ctx, c)
				if err != nil {
					return err
				}
				return report.PrintAudit(s.output, cmd.OutOrStdout(), cmd.ErrOrStderr(), anchor, entries, limit)
			})
		},
	}
	cmd.Flags().IntVar(&limit, "limit", 0, "show only the last `N` entries; 0 shows all")
	return cmd
}
