package main

import (
	"errors"
	"io"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/config"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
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
	v := newPlanView(NewApplyView(s.output, cmd.OutOrStdout(), cmd.ErrOrStderr(), d.name, nil))
	return s.dialer.retryOnOtherControls(ctx, cmd.ErrOrStderr(), func(c *client) error {
		v.restart()
		stream, err := c.Apply(ctx)
		if err != nil {
			return rpcError(err)
		}
		if err := send(stream, requests); err != nil {
			return err
		}
		return FollowPlan(s.output, stream, v)
	})
}

// FollowPlan shows the events of a plan until the result arrives.
func FollowPlan(f format, stream applyStream, v *planView) error {
	defer v.changes.end() // also if the stream fails
	for {
		event, err := stream.Recv()
		switch {
		case errors.Is(err, io.EOF):
			return errors.New("the control node closed the stream without a result")
		case err != nil:
			return rpcError(err)
		case event.GetResult() != nil:
			return showPlan(f, v, event.GetResult())
		}
		v.handle(event)
	}
}

// showPlan prints the plan. The result decides the exit code.
func showPlan(f format, v *planView, r *operatorv1.ApplyResult) error {
	var err error
	if f.structured() {
		err = f.print(v.out, v.plan(r))
	} else {
		v.changes.end()
		v.finish(r, f.wide())
	}
	if err == nil && r.GetOutcome() != operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED {
		return errNo
	}
	return err
}
