package main

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/cmd/internal/terminal"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

type topFlags struct {
	interval time.Duration
	limit    int
	watch    bool
}

func newTopCommand(s *settings) *cobra.Command {
	o := topFlags{}
	cmd := &cobra.Command{
		Use:   "top",
		Short: "Show live traffic per node, route and backend",
		Long: `Show live traffic per node, and for the busiest routes and backends. Rates are averaged over
--interval:

  REQ/S        requests
  5XX/S        5xx responses, and requests without a response
  4XX/S        4xx responses
  IN/S, OUT/S  bytes received and sent
  P50, P99     latency percentiles, estimated from a histogram

For backends, every attempt counts as a request, including attempts retried elsewhere. Only the
routes and backends with the most requests since node startup are considered.

On a terminal or with -w, long names are shortened, ACTIVE is the number of requests in flight,
and WS the number of WebSockets. -o wide disables shortening.`,
		Example: `  pyservectl top
  pyservectl top -w --interval 5s
  pyservectl top -o json | jq '.nodes[] | {name, requests}'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if o.interval < 100*time.Millisecond || o.interval > time.Minute {
				return fmt.Errorf("--interval must be between 100ms and 1m, not %s", o.interval)
			}
			return s.top(cmd, o)
		},
	}
	f := cmd.Flags()
	f.DurationVar(&o.interval, "interval", 2*time.Second, "sampling interval")
	f.IntVar(&o.limit, "limit", 20, "maximum number of routes and of backends to show")
	f.BoolVarP(&o.watch, "watch", "w", false, "refresh continuously; press q or Ctrl-C to quit")
	return cmd
}

func (s *settings) top(cmd *cobra.Command, o topFlags) error {
	first := true
	if o.watch {
		ctx, stop := output.UntilQuitKey(cmd.Context(), cmd.InOrStdin())
		defer stop()
		cmd.SetContext(ctx)
		return s.dialer.KeepConnected(cmd.Context(), cmd.ErrOrStderr(), func(c *client.Conn) error {
			return s.compareSamples(cmd, c, o, &first)
		})
	}
	return s.withClient(cmd, func(_ context.Context, c *client.Conn) error {
		return s.compareSamples(cmd, c, o, &first)
	})
}

// compareSamples prints the traffic rates computed from consecutive samples, once or repeatedly until
// interrupted.
func (s *settings) compareSamples(cmd *cobra.Command, c *client.Conn, o topFlags, first *bool) error {
	sample := func() (map[string]*operatorv1.NodeSample, error) {
		ctx, cancel := s.dialer.WithTimeout(cmd.Context())
		defer cancel()
		m, err := c.ListSamples(ctx, &operatorv1.ListSamplesRequest{Routes: report.SampledRoutes})
		if err != nil {
			return nil, client.RPCError(err)
		}
		return report.SamplesByNode(m), nil
	}
	before, err := sample()
	if err != nil {
		return err
	}
	tick := time.NewTicker(o.interval)
	defer tick.Stop()
	for ; ; *first = false {
		select {
		case <-tick.C:
		case <-cmd.Context().Done():
			return nil // interrupted
		}
		after, err := sample()
		if err != nil {
			return ignoreInterrupt(cmd.Context(), err)
		}
		out, top := cmd.OutOrStdout(), report.TopOf(before, after, o.limit)
		if !o.watch {
			if width := terminal.Width(out); width > 0 {
				return report.PrintTopScreen(s.output, out, top, width)
			}
			return report.PrintTop(s.output, out, top)
		}
		s.output.StartScreen(out, *first)
		if err := report.PrintTopScreen(s.output, out, top, cmp.Or(terminal.Width(out), 80)); err != nil {
			return err
		}
		before = after
	}
}

// ignoreInterrupt returns nil if the command was interrupted, and err otherwise.
func ignoreInterrupt(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}
