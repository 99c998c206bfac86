package main

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func newEventsCommand(s *settings) *cobra.Command {
	request := &operatorv1.WatchEventsRequest{}
	cmd := &cobra.Command{
		Use:   "events",
		Short: "Show recent cluster events",
		Long: `Show recent cluster events: node connections and disconnections, rejected configs, revisions,
rollbacks and backend health changes. Each control node keeps about the last 1,000 events in memory.

With -f, the command prints new events until interrupted and reconnects if the connection is lost.
Events lost to a slow reader or a control node restart are reported as "missed".

-o json prints one line per event, and -o yaml one document per event.`,
		Example: `  pyservectl events
  pyservectl events -f
  pyservectl events -f -o json | jq 'select(.kind == "backend-down")'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return s.events(cmd, request) },
	}
	f := cmd.Flags()
	f.BoolVarP(&request.Follow, "follow", "f", false, "stream new events until interrupted")
	f.Uint32Var(&request.Limit, "limit", 100, "start with the last `N` events; 0 shows all")
	return cmd
}

// events prints events as they arrive. With --follow, --timeout applies only to connecting.
func (s *settings) events(cmd *cobra.Command, request *operatorv1.WatchEventsRequest) error {
	p := report.NewEventPrinter(s.output, cmd.OutOrStdout())
	if !request.GetFollow() {
		return s.withClient(cmd, func(ctx context.Context, c *client.Conn) error {
			stream, err := c.WatchEvents(ctx, request)
			var failed error
			err = client.ReceiveAll(stream, err, func(m *operatorv1.WatchEventsResponse) {
				failed = errors.Join(failed, p.Print(m))
			})
			return ignoreInterrupt(cmd.Context(), errors.Join(err, failed))
		})
	}
	defer output.CancelOnClosedPipe(cmd)()
	return s.dialer.KeepConnected(cmd.Context(), cmd.ErrOrStderr(), func(c *client.Conn) error {
		if err := p.Resume(cmd.Context(), c, request); err != nil {
			return client.FollowError(err)
		}
		stream, err := c.WatchEvents(cmd.Context(), request)
		for err == nil {
			var m *operatorv1.WatchEventsResponse
			if m, err = stream.Recv(); err == nil {
				if err := p.Print(m); err != nil {
					return err
				}
			}
		}
		return client.FollowError(err)
	})
}
