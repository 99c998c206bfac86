package main

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/cmd/internal/ctl/upload"
	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/source"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// errChanges is the result of plan --detailed-exitcode if an apply would change the cluster.
var errChanges = fmt.Errorf("the plan has changes: %w", report.ErrNegative)

func newPlanCommand(s *settings) *cobra.Command {
	file, detailed, untrusted := sourceFlags{trust: source.Published}, false, false
	flags := applyFlags{dryRun: true, allowEmpty: true}
	cmd := &cobra.Command{
		Use:   "plan FILE",
		Short: "Preview a config change and its effect on recent traffic",
		Long: `Preview a config change without applying it.

The command lists the same changes as diff, and has every connected node prepare the config to
verify that it could serve it. It then replays the nodes' in-memory sample of the last hour's
requests, and counts those that would get a different route, different backends or an error. Only
path patterns such as /users/* are shown, never individual requests. It also lists the routes whose
traffic split would change. -o markdown formats the result as a pull request comment.

Under the safe strategy, the plan also predicts whether an apply would be refused for harming recent
requests. For that, nodes connect to the changed routes' backends, except with --untrusted.

The exit code is 0 if there are no changes, and 1 if there are changes or an apply would be rejected.
With --detailed-exitcode: 0 no changes, 1 rejected, 2 could not run, 3 changes.`,
		Example: `  pyservectl plan config.yaml
  pyservectl plan config.yaml -o json
  pyservectl plan config.yaml --var-file staging.env --untrusted \
    --detailed-exitcode -o markdown`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := flags.check(); err != nil {
				return err
			}
			if untrusted {
				file.trust = source.Untrusted
			}
			d, err := file.read(cmd, args)
			if err != nil {
				return err
			}
			v := report.NewPlanView(report.NewApplyView(s.output, cmd.OutOrStdout(), cmd.ErrOrStderr(), d.name, nil))
			if problems := s.checkWithCluster(cmd, d, config.AllowEmpty); problems != nil {
				return v.Invalid(s.output, problems)
			}
			options := s.applyOptions(flags)
			options.Replay, options.NoBackendContact = true, untrusted
			if err = s.plan(cmd, d, options, v); detailed && v.HasChanges() && errors.Is(err, report.ErrNegative) {
				return errChanges
			}
			return err
		},
	}
	file.register(cmd)
	flags.registerStrategy(cmd)
	cmd.Flags().BoolVar(&detailed, "detailed-exitcode", false, "exit with code 3 instead of 1 if there are changes")
	cmd.Flags().BoolVar(&untrusted, "untrusted", false,
		"deny access to backends, the environment, hidden files and files outside the working directory; for pull requests")
	return cmd
}

// plan performs a dry run of apply and replays recent requests to show how the new config would handle them.
func (s *settings) plan(cmd *cobra.Command, d *document, options *operatorv1.ApplyOptions, v *report.PlanView) error {
	return s.withSites(cmd, d, func(wrap streamWrapper) error { return s.planUploaded(cmd, d, options, v, wrap) })
}

func (s *settings) planUploaded(
	cmd *cobra.Command, d *document, options *operatorv1.ApplyOptions, v *report.PlanView, wrap streamWrapper,
) error {
	ctx, _, cancel := s.withRolloutTimeout(cmd.Context())
	defer cancel()
	v.SetSource(d.source)
	return s.dialer.Retry(ctx, cmd.ErrOrStderr(), func(c *client.Conn) error {
		v.Restart()
		if err := showCluster(ctx, c, v.ApplyView); err != nil {
			return err
		}
		stream, err := upload.Config(ctx, c, options, d.data, d.files)
		if err != nil {
			return err
		}
		return report.FollowPlan(s.output, wrap(stream), v)
	})
}
