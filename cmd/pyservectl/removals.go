package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// maxShownRemovals is the number of removed routes listed in the prompt.
const maxShownRemovals = 5

// confirmRemovals prompts before an apply removes more than half of the routes, which suggests the wrong
// file. It prompts only on a terminal, so scripts are unaffected.
func (s *settings) confirmRemovals(cmd *cobra.Command, d *document, flags applyFlags) error {
	in := cmd.InOrStdin()
	if flags.yes || flags.dryRun || d.name == "standard input" || !output.IsTerminal(in) {
		return nil
	}
	var removed []string
	routes := 0
	err := s.withClient(cmd, func(ctx context.Context, c *client.Conn) error {
		stream, err := c.ListRoutes(ctx, &operatorv1.ListRoutesRequest{})
		err = client.ReceiveAll(stream, err, func(m *operatorv1.ListRoutesResponse) { routes += len(m.GetRoutes()) })
		if err != nil || routes == 0 {
			return err
		}
		response, err := sendDiff(ctx, c, d, 0)
		for _, change := range response.GetChanges() {
			if change.GetKind() == "route" && change.GetAction() == operatorv1.ChangeAction_CHANGE_ACTION_REMOVED {
				removed = append(removed, change.GetName())
			}
		}
		return err
	})
	if err != nil || 2*len(removed) <= routes {
		return err
	}
	out := cmd.ErrOrStderr()
	fmt.Fprintf(out, "this removes %d of %s:\n", len(removed), output.Count(routes, "route"))
	for i, name := range removed {
		if i == maxShownRemovals {
			fmt.Fprintf(out, "  and %d more\n", len(removed)-maxShownRemovals)
			break
		}
		fmt.Fprintf(out, "  %s\n", output.Printable(name))
	}
	yes, err := confirm(in, out, "Apply it?")
	if err != nil {
		return err
	}
	if !yes {
		fmt.Fprintln(out, "nothing was changed")
		return report.ErrNegative
	}
	return nil
}
