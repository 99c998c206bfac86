package main

import (
	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/config"
)

func newPlanCommand(s *settings) *cobra.Command {
	file := fileArgument{}
	cmd := &cobra.Command{
		Use:   "plan FILE",
		Short: "Preview a config change and its effect on recent traffic",
		Long: `Preview a config change without applying it. FILE is the complete config; use - for standard input.

The command lists the same changes as diff, and has every connected node prepare the config to
verify that it could serve it. It then replays the nodes' in-memory sample of the last hour's
requests, and counts those that would get a different route, different backends or an error. Only
path patterns such as /users/* are shown, never individual requests. It also lists the routes whose
traffic split would change.

Exit code 0 means that there are no differences, and 1 that there are or that a node cannot serve
the config.`,
		Example: `  pyservectl plan config.yaml
  pyservectl plan config.yaml -o json`,
		RunE: func(cmd *cobra.Command, args []string) error {
			path, err := file.path(args)
			if err != nil {
				return err
			}
			d, err := s.loadChecked(cmd, path, config.AllowEmpty)
			if err != nil {
				return err
			}
			return s.plan(cmd, d)
		},
	}
	file.register(cmd)
	return cmd
}

// plan is a dry run of apply that also compares recent requests.
func (s *settings) plan(cmd *cobra.Command, d *document) error {
	ctx, _, cancel := s.withRolloutTimeout(cmd.Context())
	defer cancel()
	options := s.applyOptions(applyFlags{dryRun: true, allowEmpty: true})
	options.Replay = true
	requests := d.requests(options)
	v := report.NewPlanView(report.NewApplyView(s.output, cmd.OutOrStdout(), cmd.ErrOrStderr(), d.name, nil))
	return s.dialer.Retry(ctx, cmd.ErrOrStderr(), func(c *client.Conn) error {
		v.Restart()
		stream, err := startApply(ctx, c, requests)
		if err != nil {
			return err
		}
		return report.FollowPlan(s.output, stream, v)
	})
}
