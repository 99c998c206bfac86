package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// topOutput is the JSON output of top. Rates are per second.
type topOutput struct {
	Seconds  float64      `json:"seconds"`
	Nodes    []topNode    `json:"nodes"`
	Routes   []topRoute   `json:"routes"`
	Backends []topBackend `json:"backends"`
}

// topRates are per-second averages between two samples. P50, P95 and P99 are estimated from a histogram,
// and are 0 without requests.
type topRates struct {
	Requests float64 `json:"requests"`
	Errors   float64 `json:"errors"`
	Refused  float64 `json:"refused"`
	Received float64 `json:"received"`
	Sent     float64 `json:"sent"`
	P50      float64 `json:"p50_ms"`
	P95      float64 `json:"p95_ms"`
	P99      float64 `json:"p99_ms"`
}

type topNode struct {
	Name        string `json:"name"`
	InFlight    uint64 `json:"in_flight"`
	Connections uint64 `json:"connections"`
	WebSockets  uint64 `json:"websockets"`
	topRates
	// Note explains why a node has no rates.
	Note string `json:"note"`

	noSample bool // distinguishes a missing sample from an idle node
}

type topRoute struct {
	Route string `json:"route"`
	topRates
}

// topBackend holds the rates of attempts to a backend. An attempt without a complete response counts as an
// error.
type topBackend struct {
	Backend string `json:"backend"`
	backendRates
}

type backendRates struct {
	Requests float64 `json:"requests"`
	Errors   float64 `json:"errors"`
	Refused  float64 `json:"refused"`
	P50      float64 `json:"p50_ms"`
	P95      float64 `json:"p95_ms"`
	P99      float64 `json:"p99_ms"`
}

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
routes and backends with the most requests since node startup are considered.`,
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
	f.BoolVarP(&o.watch, "watch", "w", false, "keep watching until interrupted")
	return cmd
}

// sampledRoutes is the number of routes and backends that each node reports. It is large enough to almost
// always include the currently busy ones.
const sampledRoutes = 500

func (s *settings) top(cmd *cobra.Command, o topFlags) error {
	first := true
	if o.watch {
		return s.dialer.keepConnected(cmd.Context(), cmd.ErrOrStderr(), func(c *client) error { return s.compareSamples(cmd, c, o, &first) })
	}
	connecting, cancel := s.dialer.withTimeout(cmd.Context())
	defer cancel()
	c, err := s.dialer.connect(connecting, cmd.ErrOrStderr())
	if err != nil {
		return err
	}
	defer c.close()
	return s.compareSamples(cmd, c, o, &first)
}

// compareSamples prints the rates between two samples, once or until interrupted.
func (s *settings) compareSamples(cmd *cobra.Command, c *client, o topFlags, first *bool) error {
	look := func() (map[string]*operatorv1.NodeSample, error) {
		ctx, cancel := s.dialer.withTimeout(cmd.Context())
		defer cancel()
		m, err := c.ListSamples(ctx, &operatorv1.ListSamplesRequest{Routes: sampledRoutes})
		if err != nil {
			return nil, rpcError(err)
		}
		return samplesByNode(m), nil
	}
	before, err := look()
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
		after, err := look()
		if err != nil {
			return ignoreInterrupt(cmd.Context(), err)
		}
		if o.watch {
			s.output.startScreen(cmd.OutOrStdout(), *first)
		}
		if err := printTop(s.output, cmd.OutOrStdout(), topOf(before, after, o.limit)); err != nil || !o.watch {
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

func printTop(f format, out io.Writer, t topOutput) error {
	return f.show(out, view{
		value: t,
		names: namesOf(t.Nodes, func(n topNode) string { return n.Name }),
		text:  func(out io.Writer) error { return topTable(out, t) },
	})
}

func topTable(out io.Writer, t topOutput) error {
	var rows [][]string
	for _, n := range t.Nodes {
		if n.noSample {
			rows = append(rows, append([]string{n.Name}, append(make([]string, 10), n.Note)...))
			continue
		}
		rows = append(rows, append([]string{n.Name}, append(n.cells(), strconv.FormatUint(n.InFlight, 10),
			strconv.FormatUint(n.Connections, 10), strconv.FormatUint(n.WebSockets, 10), n.Note)...))
	}
	rateHead := []string{"REQ/S", "5XX/S", "4XX/S", "IN/S", "OUT/S", "P50", "P99"}
	if err := table(out, slices.Concat([]string{"NODE"}, rateHead, []string{"IN FLIGHT", "CONNS", "WEBSOCKETS", "NOTE"}), rows); err != nil {
		return err
	}
	rows = nil
	for _, r := range t.Routes {
		rows = append(rows, append([]string{r.Route}, r.cells()...))
	}
	if err := partOfTop(out, append([]string{"ROUTE"}, rateHead...), rows); err != nil {
		return err
	}
	rows = nil
	for _, b := range t.Backends {
		rows = append(rows, []string{b.Backend, number(b.Requests), number(b.Errors), number(b.Refused), milliseconds(b.P50), milliseconds(b.P99)})
	}
	return partOfTop(out, []string{"BACKEND", "REQ/S", "5XX/S", "4XX/S", "P50", "P99"}, rows)
}

// partOfTop prints a table after an empty line, unless it has no rows.
func partOfTop(out io.Writer, head []string, rows [][]string) error {
	if len(rows) == 0 {
		return nil
	}
	if _, err := fmt.Fprintln(out); err != nil {
		return err
	}
	return table(out, head, rows)
}

func (r topRates) cells() []string {
	return []string{number(r.Requests), number(r.Errors), number(r.Refused), size(r.Received), size(r.Sent), milliseconds(r.P50), milliseconds(r.P99)}
}

func number(n float64) string {
	if n == 0 || n >= 10 {
		return strconv.FormatFloat(n, 'f', 0, 64)
	}
	return strconv.FormatFloat(n, 'f', 1, 64)
}

func size(bytes float64) string {
	units := []string{"B", "KB", "MB", "GB", "TB"}
	i := 0
	for bytes >= 1000 && i < len(units)-1 {
		bytes /= 1000
		i++
	}
	return number(bytes) + units[i]
}

// milliseconds formats a latency, or returns "" if there were no requests.
func milliseconds(ms float64) string {
	switch {
	case ms == 0:
		return ""
	case ms >= 1000:
		return number(ms/1000) + "s"
	}
	return number(ms) + "ms"
}
