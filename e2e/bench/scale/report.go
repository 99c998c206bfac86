package main

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/pyserve/pyserve/e2e/bench/harness"
)

// report is the result of a run. In JSON, durations are in nanoseconds.
type report struct {
	harness.Machine
	// The fraction of CPU capacity used by unrelated programs.
	Others     float64         `json:"others"`
	Applies    []applies       `json:"applies,omitempty"`
	ApplyPeak  int64           `json:"apply_peak,omitempty"` // control node peak memory, in bytes
	Reconnects *reconnects     `json:"reconnects,omitempty"`
	Swaps      *swaps          `json:"swaps,omitempty"`
	Failovers  *failovers      `json:"failovers,omitempty"`
	Outages    *outages        `json:"outages,omitempty"`
	Leaves     *leaves         `json:"leaves,omitempty"`
	Endpoints  []endpointChurn `json:"endpoints,omitempty"`
	Churns     *churns         `json:"churns,omitempty"`
}

// The performance targets that the tables compare the results against.
const (
	applyTarget     = 250 * time.Millisecond // p99 of changing one of applyRoutes routes on applyNodes nodes
	applyNodes      = 1000
	applyRoutes     = 10_000
	reconnectTarget = 10 * time.Second
	memoryTarget    = 300_000_000
	killedTarget    = 2 * time.Second        // p99
	handedTarget    = 200 * time.Millisecond // p99
)

// sorted extracts one value from each round and returns them in ascending order.
func sorted[R any, T cmp.Ordered](rounds []R, figure func(R) T) []T {
	out := make([]T, 0, len(rounds))
	for _, r := range rounds {
		out = append(out, figure(r))
	}
	slices.Sort(out)
	return out
}

func median[R any, T cmp.Ordered](rounds []R, figure func(R) T) T {
	return harness.Quantile(sorted(rounds, figure), 0.5)
}

// ms formats a duration in milliseconds, to about three significant digits.
func ms(d time.Duration) string {
	switch v := float64(d) / float64(time.Millisecond); {
	case v < 10:
		return fmt.Sprintf("%.2f", v)
	case v < 100:
		return fmt.Sprintf("%.1f", v)
	default:
		return fmt.Sprintf("%.0f", v)
	}
}

// size formats a number of bytes.
func size(bytes int64) string {
	switch {
	case bytes < 10_000:
		return fmt.Sprintf("%d B", bytes)
	case bytes < 10_000_000:
		return fmt.Sprintf("%.0f kB", float64(bytes)/1e3)
	}
	return fmt.Sprintf("%.0f MB", float64(bytes)/1e6)
}

// writeTables writes the Markdown tables for docs/scale.md.
func (r *report) writeTables(w io.Writer) error {
	var b bytes.Buffer
	fmt.Fprintf(&b, "%s, %s. Other programs used %.0f %% of the cores meanwhile.\n",
		r.Describe(), r.Go, 100*r.Others)
	if len(r.Applies) > 0 {
		r.applyTable(&b)
	}
	if r.Reconnects != nil {
		r.Reconnects.table(&b)
	}
	if r.Swaps != nil {
		r.Swaps.table(&b)
	}
	if r.Failovers != nil {
		r.Failovers.table(&b)
	}
	if r.Outages != nil {
		r.Outages.table(&b)
	}
	if r.Leaves != nil {
		r.Leaves.table(&b)
	}
	if len(r.Endpoints) > 0 {
		endpointTable(&b, r.Endpoints)
	}
	if r.Churns != nil {
		r.Churns.table(&b)
	}
	_, err := w.Write(b.Bytes())
	return err
}

func (f *failovers) table(b *bytes.Buffer) {
	fmt.Fprintf(b, "\nThree control nodes and %d nodes: time until a new leader accepts a write, in ms:\n\n"+
		"| the leader | rounds | p50 | p99 | longest | target, p99 | |\n|---|---:|---:|---:|---:|---:|---|\n", f.Nodes)
	for _, row := range []struct {
		name   string
		took   []time.Duration
		target time.Duration
	}{{"is killed with -9", f.Killed, killedTarget}, {"is stopped by SIGTERM", f.Handed, handedTarget}} {
		took := slices.Sorted(slices.Values(row.took))
		p99 := harness.Quantile(took, 0.99)
		fmt.Fprintf(b, "| %s | %d | %s | %s | %s | %s | %s |\n",
			row.name, len(took), ms(harness.Quantile(took, 0.5)), ms(p99), ms(harness.Quantile(took, 1)),
			ms(row.target), harness.Met(p99 <= row.target))
	}
	fmt.Fprintf(b, "\nOf %d accepted writes, %d were lost and %d duplicated: %s. Half were in flight when the leader "+
		"failed, and were retried.\n", f.Written, f.Lost, f.Twice, harness.Met(f.Lost+f.Twice == 0))
}

func (a applies) String() string {
	committed := sorted(a.Rounds, func(r applyRound) time.Duration { return r.Committed })
	return fmt.Sprintf("%d nodes, one route of %d: p50 %s ms, p99 %s ms, %s, %s ms of control node CPU time",
		a.Nodes, a.Routes,
		ms(harness.Quantile(committed, 0.5)), ms(harness.Quantile(committed, 0.99)),
		size(median(a.Rounds, func(r applyRound) int64 { return r.Bytes })), ms(a.CPU))
}

func (r *report) applyTable(b *bytes.Buffer) {
	fmt.Fprintf(b, "\nSingle-route change: time until the last node serves it, in ms; rounds: %d. Steps are medians: the control node "+
		"reads and compares the config, all nodes prepare it, it is stored and the first node commits, the rest commit.\n\n"+
		"| nodes | routes | document | p50 | p99 | read | prepare | store | commit | control's CPU | sent to all nodes |\n"+
		"|---:|---:|---:|---:|---:|---:|---:|---:|---:|---:|---:|\n", len(r.Applies[0].Rounds))
	for _, a := range r.Applies {
		committed := sorted(a.Rounds, func(r applyRound) time.Duration { return r.Committed })
		step := func(f func(applyRound) time.Duration) string { return ms(median(a.Rounds, f)) }
		fmt.Fprintf(b, "| %d | %d | %s | %s | %s | %s | %s | %s | %s | %s | %s |\n", a.Nodes, a.Routes, size(int64(a.Document)),
			ms(harness.Quantile(committed, 0.5)), ms(harness.Quantile(committed, 0.99)),
			step(func(r applyRound) time.Duration { return r.Offered }),
			step(func(r applyRound) time.Duration { return r.Prepared - r.Offered }),
			step(func(r applyRound) time.Duration { return r.First - r.Prepared }),
			step(func(r applyRound) time.Duration { return r.Committed - r.First }),
			ms(a.CPU), size(median(a.Rounds, func(r applyRound) int64 { return r.Bytes })))
	}
	fmt.Fprintf(b, "\nControl node peak memory: %s.\n", size(r.ApplyPeak))
	for _, a := range r.Applies {
		if a.Nodes == applyNodes && a.Routes == applyRoutes {
			p99 := harness.Quantile(sorted(a.Rounds, func(r applyRound) time.Duration { return r.Committed }), 0.99)
			fmt.Fprintf(b, "Target, %d nodes and one route of %d: p99 at most %s ms: %s.\n",
				applyNodes, applyRoutes, ms(applyTarget), harness.Met(p99 <= applyTarget))
		}
	}
}

func (s *reconnects) table(b *bytes.Buffer) {
	fmt.Fprintf(b, "\n%d nodes with %d routes reconnect after a control node crash, in ms since its restart:\n\n"+
		"| round | control is ready | all connected | converged | most in one second | control's CPU | "+
		"CPU in each second afterwards | control's peak memory |\n|---:|---:|---:|---:|---:|---:|---:|---:|\n", s.Nodes, s.Routes)
	for i, r := range s.Rounds {
		fmt.Fprintf(b, "| %d | %s | %s | %s | %d | %s | %s | %s |\n",
			i+1, ms(r.Ready), ms(r.Connected), ms(r.Converged), r.Busiest, ms(r.CPU), ms(r.Rest), size(r.Peak))
	}
	slowest := harness.Quantile(sorted(s.Rounds, func(r reconnectRound) time.Duration { return r.Converged }), 1)
	largest := harness.Quantile(sorted(s.Rounds, func(r reconnectRound) int64 { return r.Peak }), 1)
	fmt.Fprintf(b, "\nTargets: converged within %v: %s; peak memory at most %s: %s.\n",
		reconnectTarget, harness.Met(slowest <= reconnectTarget),
		size(memoryTarget), harness.Met(largest <= memoryTarget))
}

func (s *swaps) table(b *bytes.Buffer) {
	fmt.Fprintf(b, "\nOne real node receives bundles of %d routes while it forwards %d requests a second. Medians, in ms:\n\n"+
		"| | rounds | read | sent, compiled, written to disk | stored and swapped | returned | node's CPU |\n"+
		"|---|---:|---:|---:|---:|---:|---:|\n", s.Routes, loadRate)
	for _, kind := range []struct {
		name  string
		whole bool
	}{{"the whole bundle", true}, {"one route of it", false}} {
		rounds := slices.DeleteFunc(slices.Clone(s.Rounds), func(r swapRound) bool { return r.Whole != kind.whole })
		step := func(f func(swapRound) time.Duration) string { return ms(median(rounds, f)) }
		fmt.Fprintf(b, "| %s | %d | %s | %s | %s | %s | %s |\n", kind.name, len(rounds),
			step(func(r swapRound) time.Duration { return r.Offered }),
			step(func(r swapRound) time.Duration { return r.Prepared - r.Offered }),
			step(func(r swapRound) time.Duration { return r.FirstCommitted - r.Prepared }),
			step(func(r swapRound) time.Duration { return r.Returned }),
			step(func(r swapRound) time.Duration { return r.NodeCPU }))
	}
	fmt.Fprintf(b, "\nRequest latency, in ms, next to that of a reference node that applies nothing:\n\n"+
		"| while | requests | p50 | p99 | longest | over %v | reference: p99 | longest | over %[1]v |\n"+
		"|---|---:|---:|---:|---:|---:|---:|---:|---:|\n", slowRequest)
	for _, row := range []struct {
		name         string
		l, reference latencies
	}{
		{"nothing is applied", s.Quiet, s.Reference.Quiet},
		{"the whole bundle: control reads it", s.Whole.Reading, s.Reference.Whole.Reading},
		{"the whole bundle: the node prepares it", s.Whole.Preparing, s.Reference.Whole.Preparing},
		{"the whole bundle: the swap, and a second after it", s.Whole.Swapping, s.Reference.Whole.Swapping},
		{"one route: control reads it", s.One.Reading, s.Reference.One.Reading},
		{"one route: the node prepares it", s.One.Preparing, s.Reference.One.Preparing},
		{"one route: the swap, and a second after it", s.One.Swapping, s.Reference.One.Swapping},
	} {
		l, r := row.l, row.reference
		fmt.Fprintf(b, "| %s | %d | %s | %s | %s | %d | %s | %s | %d |\n",
			row.name, l.Count, ms(l.P50), ms(l.P99), ms(l.Max), l.Slow, ms(r.P99), ms(r.Max), r.Slow)
	}
}
