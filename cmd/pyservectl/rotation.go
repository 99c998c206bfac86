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

func newKeysCommand(s *settings) *cobra.Command {
	rotate := group("rotate", "Replace a cluster key", "  pyservectl keys rotate gossip",
		newRotateSessionCommand(s), newRotateLocalCACommand(s))
	status := group("status", "Show a cluster key and its rotation status", "  pyservectl keys status gossip")
	for _, key := range []keyCommands{
		newCACommands(s), newGossipCommands(s), newSigningCommands(s), newStorageCommands(s),
	} {
		rotate.AddCommand(key.rotate)
		status.AddCommand(key.status)
	}
	return group("keys", "Rotate the cluster's CA and keys", rotate.Example+"\n"+status.Example, rotate, status)
}

// keyCommands holds one key's subcommands of "keys rotate" and "keys status".
type keyCommands struct{ rotate, status *cobra.Command }

// commands returns the commands for the rotation. The caller supplies rotate with only its name and help text
// set; commands adds its flags and run function.
func (r rotation[S]) commands(s *settings, rotate *cobra.Command, statusShort string) keyCommands {
	status := &cobra.Command{Use: rotate.Use, Short: statusShort, Example: "  pyservectl keys status " + rotate.Use}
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
	return keyCommands{rotate, status}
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
