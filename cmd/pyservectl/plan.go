package main

import (
	"context"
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
		Short: "Show what a configuration would change, also for recent traffic",
		Long: `Show what a configuration would change, and change nothing. FILE is the whole configuration; use - for standard input.

The command lists the same changes as diff. Then every connected node prepares the configuration and drops it again, which
shows whether it could serve it. Nodes also keep a sample of the last hour's requests in memory: the command counts those that
would go to another route or to other backends, or would get an error. It shows shapes of paths, such as /users/*, and no
single request. It also lists the routes whose traffic would be divided differently among their backends.

Exit code 0 means no difference, 1 means differences, or that a node cannot serve the configuration.`,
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
	requests := []*operatorv1.ApplyRequest{{Message: &operatorv1.ApplyRequest_Options{Options: options}}}
	for _, part := range d.parts() {
		requests = append(requests, &operatorv1.ApplyRequest{Message: &operatorv1.ApplyRequest_Part{Part: part}})
	}
	v := newPlanView(s.newApplyView(cmd, d.name))
	return s.retryOnOtherControls(ctx, cmd.ErrOrStderr(), func(c *client) error {
		v.restart()
		return s.receivePlan(ctx, c, requests, v)
	})
}

func (s *settings) receivePlan(ctx context.Context, c *client, requests []*operatorv1.ApplyRequest, v *planView) error {
	defer v.changes.end() // also when the call breaks off
	stream, err := c.Apply(ctx)
	if err != nil {
		return rpcError(err)
	}
	if err := send(stream, requests); err != nil {
		return err
	}
	for {
		event, err := stream.Recv()
		switch {
		case errors.Is(err, io.EOF):
			return errors.New("control ended the call without a result")
		case err != nil:
			return rpcError(err)
		case event.GetResult() != nil:
			return s.showPlan(v, event.GetResult())
		}
		v.handle(event)
	}
}

// showPlan prints the plan. The result decides the exit code.
func (s *settings) showPlan(v *planView, r *operatorv1.ApplyResult) error {
	var err error
	if s.structured() {
		err = s.print(v.out, v.plan(r))
	} else {
		v.changes.end()
		v.finish(r, s.output == "wide")
	}
	if err == nil && r.GetOutcome() != operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED {
		return errNo
	}
	return err
}
