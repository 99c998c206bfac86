// Command rollouts benchmarks rollouts in waves. For a revision that breaks one route in ten, it measures the
// number of affected requests and the time to rollback. It also counts false rollbacks of harmless revisions.
// The cluster is a `pyserve up` on free ports of 127.0.0.1.
package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv/proc"
	"github.com/pyserve/pyserve/e2e/bench/harness"
)

func main() { harness.Main("rollouts", run) }

type options struct {
	nodes, rounds, harmless int
	rate                    float64 // total requests per second across all nodes
	programs                string
	markdown                string
	clusters                int
	latency                 time.Duration
	only                    string
}

func run(ctx context.Context, args []string) error {
	var o options
	f := flag.NewFlagSet("rollouts", flag.ContinueOnError)
	f.IntVar(&o.nodes, "nodes", 20, "number of nodes")
	f.IntVar(&o.rounds, "rounds", 20, "number of rollouts per broken revision")
	f.IntVar(&o.harmless, "harmless", 200,
		"number of rollouts of harmless revisions (30 s each); also limits the runs of each row of -safe and -deploys")
	f.Float64Var(&o.rate, "rate", 1000, "target requests per second across all nodes; the table shows the measured rate")
	f.StringVar(&o.programs, "programs", "", "`directory` containing pyserve and pyservectl (default: build them)")
	f.StringVar(&o.markdown, "markdown", "", "also write the table to this `file`")
	deploys := f.Bool("deploys", false, "measure pyservectl deploy on one node and on three instead (15 minutes)")
	safe := f.Bool("safe", false, "measure the safe strategy on one node and on three instead (20 minutes)")
	f.IntVar(&o.clusters, "clusters", 4, "with -safe: number of parallel clusters of each size")
	f.DurationVar(&o.latency, "latency", 20*time.Millisecond, "with -safe: median latency of the backends")
	f.StringVar(&o.only, "only", "", "with -safe: measure only the changes whose name matches this `regex`")
	if err := f.Parse(args); err != nil {
		return err
	}
	if f.NArg() > 0 || o.nodes < 2 || o.rounds < 0 || o.harmless < 0 || o.rate <= 0 || o.clusters < 1 {
		return errors.New("invalid arguments: expected at least 2 nodes, a positive rate and no positional arguments")
	}
	dir, err := os.MkdirTemp("", "pyserve-rollouts-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if *safe {
		var table bytes.Buffer
		if err := measureSafe(ctx, o, dir, io.MultiWriter(os.Stdout, &table)); err != nil {
			return err
		}
		return harness.WriteMarkdown(o.markdown, func(w io.Writer) error { _, err := table.WriteTo(w); return err })
	}
	b, err := startBackends()
	if err != nil {
		return err
	}
	defer b.close()
	if *deploys {
		return measureDeploys(ctx, o, dir, b)
	}
	c, err := startCluster(ctx, dir, o, b)
	if err != nil {
		return err
	}
	defer c.process.Kill()
	l := startLoad(c.addresses, o.rate)
	defer l.stop()
	r := &report{options: o}
	if err := r.measure(ctx, c, l); err != nil {
		return err
	}
	if err := r.write(os.Stdout); err != nil {
		return err
	}
	return harness.WriteMarkdown(o.markdown, r.write)
}

// cluster is a running `pyserve up` process and the pyservectl binary that manages it.
type cluster struct {
	dir       string
	programs  string // directory containing pyserve and pyservectl
	process   *proc.Process
	backends  *backends
	addresses []string // node addresses
}

// readyTimeout is the maximum time to wait for all nodes to become ready. The nodes share this machine.
const readyTimeout = 3 * time.Minute

func startCluster(ctx context.Context, dir string, o options, b *backends) (*cluster, error) {
	c := &cluster{dir: dir, programs: o.programs, backends: b}
	if c.programs == "" {
		c.programs = dir
		if _, err := proc.BuildPyServe(ctx, dir); err != nil {
			return nil, err
		}
	}
	file, err := c.document("first.yaml", nil)
	if err != nil {
		return nil, err
	}
	c.process, err = proc.Start(dir, "up", filepath.Join(c.programs, "pyserve"), "up",
		"--nodes", strconv.Itoa(o.nodes), "--port", "0", "--data-dir", filepath.Join(dir, "data"), file)
	if err != nil {
		return nil, err
	}
	err = c.process.Await(ctx, readyTimeout, "ready", func(ctx context.Context) bool {
		c.addresses, err = c.listening(ctx)
		return err == nil && len(c.addresses) == o.nodes
	})
	if err != nil {
		c.process.Kill()
		return nil, err
	}
	return c, nil
}
