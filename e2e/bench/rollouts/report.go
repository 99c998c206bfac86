package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/pyserve/pyserve/e2e/bench/harness"
)

// The benchmark's targets for affected requests and time to rollback when a revision breaks a route.
const (
	harmTarget = 0.01
	timeTarget = 15 * time.Second
	warmUp     = 10 * time.Second
)

type report struct {
	options  options
	rate     float64 // measured requests per second
	broken   []*breakage
	mistakes []string // pyservectl's output for each false rollback
	harmless int
}

// breakage is one way for a revision to break a route.
type breakage struct {
	name   string
	port   func(*backends) int
	harmed []float64       // fraction of requests affected during the apply, per round
	took   []time.Duration // time until pyservectl returned, per round
	missed int             // rollouts that reached all nodes
}

func (r *report) measure(ctx context.Context, c *cluster, l *load) error {
	if err := harness.Sleep(ctx, warmUp); err != nil {
		return err
	}
	began, all := time.Now(), l.all.Load()
	defer func() { r.rate = float64(l.all.Load()-all) / time.Since(began).Seconds() }()
	r.broken = []*breakage{
		{name: "a port on which nothing listens", port: func(b *backends) int { return b.closed }},
		{name: "a backend that responds with 404", port: func(b *backends) int { return b.missing }},
		{name: "a backend that is three times slower", port: func(b *backends) int { return b.slow }},
	}
	for round := range r.options.rounds {
		for _, b := range r.broken {
			if err := b.measure(ctx, c, l, round%routes); err != nil {
				return err
			}
		}
	}
	for ; r.harmless < r.options.harmless; r.harmless++ {
		file, err := c.document("harmless.yaml", func(int) (int, string) {
			return c.backends.good, fmt.Sprintf(", timeouts: {response_header: %ds}", 30+r.harmless%2)
		})
		if err != nil {
			return err
		}
		rolledBack, last, err := c.rollOut(ctx, file)
		if err != nil {
			return err
		}
		fmt.Fprintf(os.Stderr, "harmless %d: rolled back %t: %s\n", r.harmless+1, rolledBack, last)
		if rolledBack {
			r.mistakes = append(r.mistakes, last)
		}
	}
	return nil
}

func (b *breakage) measure(ctx context.Context, c *cluster, l *load, route int) error {
	file, err := c.document("broken.yaml", func(i int) (int, string) {
		if i == route {
			return b.port(c.backends), ""
		}
		return c.backends.good, ""
	})
	if err != nil {
		return err
	}
	began, all, harmed := time.Now(), l.all.Load(), l.harmed.Load()
	rolledBack, last, err := c.rollOut(ctx, file)
	if err != nil {
		return err
	}
	took, share := time.Since(began), float64(l.harmed.Load()-harmed)/float64(max(l.all.Load()-all, 1))
	fmt.Fprintf(os.Stderr, "%s: rolled back %t after %.1f s, %.2f %% harmed: %s\n", b.name, rolledBack, took.Seconds(), 100*share, last)
	b.took, b.harmed = append(b.took, took), append(b.harmed, share)
	if rolledBack {
		return nil
	}
	b.missed++
	if file, err = c.document("first.yaml", nil); err != nil {
		return err
	}
	_, err = c.pyservectl(ctx, "apply", "--strategy", "all", file)
	return err
}

// write writes the result in Markdown.
func (r *report) write(w io.Writer) error {
	fmt.Fprintf(w, "%d nodes, %.0f requests per second, rollouts in waves of revisions that break one route of %d:\n\n"+
		"| the route gets | rollouts | not rolled back | seconds until rolled back: median, longest | harmed requests: "+
		"median, most | targets |\n|---|---:|---:|---:|---:|---|\n",
		r.options.nodes, r.rate, routes)
	for _, b := range r.broken {
		if len(b.took) == 0 {
			continue
		}
		slices.Sort(b.took)
		slices.Sort(b.harmed)
		half, last := len(b.took)/2, len(b.took)-1
		result := harness.Met(b.missed == 0 && b.took[last] <= timeTarget && b.harmed[last] < harmTarget)
		fmt.Fprintf(w, "| %s | %d | %d | %.1f, %.1f | %.2f %%, %.2f %% | %s |\n", b.name, len(b.took), b.missed,
			b.took[half].Seconds(), b.took[last].Seconds(), 100*b.harmed[half], 100*b.harmed[last], result)
	}
	_, err := fmt.Fprintf(w, "\n%d of %d harmless revisions were rolled back.\n", len(r.mistakes), r.harmless)
	for _, reason := range r.mistakes {
		fmt.Fprintf(w, "- %s\n", reason)
	}
	return err
}
