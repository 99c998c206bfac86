package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// rotation drives the stepwise replacement of a cluster secret. S is the rotation's state.
type rotation[S any] struct {
	start, get func(context.Context, operatorv1.AccessClient) (S, error)
	// end finishes or cancels the rotation without waiting. It runs when endFlag is set.
	end               func(context.Context, operatorv1.AccessClient) (S, error)
	endFlag, endUsage string
	// settled reports whether the rotation is complete.
	settled func(S) bool
	print   func(io.Writer, S) error
}

// rotationPollInterval is the delay between polls of a rotation's state.
const rotationPollInterval = 500 * time.Millisecond

// command returns the command group for the rotation. The caller supplies the rotate subcommand with only its
// help text set; command adds its flags and run function.
func (r rotation[S]) command(s *settings, name, short string, rotate *cobra.Command, statusShort string) *cobra.Command {
	status := &cobra.Command{Use: "status", Short: statusShort, Example: "  pyservectl " + name + " status"}
	end := false
	rotate.Flags().BoolVar(&end, r.endFlag, false, r.endUsage)
	rotate.Args = cobra.NoArgs
	rotate.RunE = func(cmd *cobra.Command, _ []string) error {
		return s.withAccess(cmd, func(ctx context.Context, c operatorv1.AccessClient) error {
			if end {
				return r.show(ctx, cmd, c, r.end)
			}
			return r.run(ctx, cmd, c)
		})
	}
	status.Args = cobra.NoArgs
	status.RunE = func(cmd *cobra.Command, _ []string) error {
		return s.withAccess(cmd, func(ctx context.Context, c operatorv1.AccessClient) error {
			return r.show(ctx, cmd, c, r.get)
		})
	}
	return group(name, short, rotate.Example, rotate, status)
}

// show invokes call once and prints the rotation state that it returns.
func (r rotation[S]) show(
	ctx context.Context, cmd *cobra.Command, c operatorv1.AccessClient, call func(context.Context,
		operatorv1.AccessClient) (S, error),
) error {
	state, err := call(ctx, c)
	if err != nil {
		return client.RPCError(err)
	}
	return r.print(cmd.OutOrStdout(), state)
}

// run starts the rotation, waits until it settles and prints its state. If ctx is done first, the exit code
// is 1.
func (r rotation[S]) run(ctx context.Context, cmd *cobra.Command, c operatorv1.AccessClient) error {
	state, err := r.start(ctx, c)
	if err != nil {
		return client.RPCError(err)
	}
	ticker := time.NewTicker(rotationPollInterval)
	defer ticker.Stop()
	for !r.settled(state) {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			if err := r.print(cmd.OutOrStdout(), state); err != nil {
				return err
			}
			return report.ErrNegative
		}
		next, err := r.get(ctx, c)
		switch {
		case ctx.Err() != nil: // print the last state
		case err != nil:
			return fmt.Errorf("the rotation is still in progress: %w", client.RPCError(err))
		default:
			state = next
		}
	}
	return r.print(cmd.OutOrStdout(), state)
}
