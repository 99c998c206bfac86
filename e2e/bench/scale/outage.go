package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/pyserve/pyserve/e2e/bench/harness"
)

// outages holds the measurements of real nodes during a control plane outage.
type outages struct {
	Routes int           `json:"routes"`
	Rounds []outageRound `json:"rounds"`
}

type outageRound struct {
	// Newer is the time that restarted nodes take to serve a revision they missed, when only one peer has that
	// revision.
	Newer time.Duration `json:"newer"`
	// Fresh is the time that enrolled nodes without a stored bundle take to become ready.
	Fresh time.Duration `json:"fresh"`
}

const (
	outageNodes  = 5
	freshNodes   = 5
	outageRounds = 5
	// controlWait is how long a node with a bundle waits for a control node before asking its peers for a
	// newer bundle.
	controlWait = 5 * time.Second
	// outageTarget is the target time for a node to get a bundle from its peers. It applies to
	// outageRound.Fresh, and to outageRound.Newer minus controlWait.
	outageTarget = 5 * time.Second
	// outageTimeout is the maximum time to wait for restarted nodes to serve the latest revision.
	outageTimeout = time.Minute
)

// measureOutages measures how fast nodes get a missing revision from each other.
func (b *bench) measureOutages(ctx context.Context, r *report) error {
	o := &outages{Routes: b.options.routes[min(1, len(b.options.routes)-1)]}
	for i := range min(b.options.rounds, outageRounds) {
		round, err := b.outage(ctx, fmt.Sprintf("outage%d", i), o.Routes)
		if err != nil {
			return err
		}
		note("without a control node: %+v", round)
		o.Rounds = append(o.Rounds, round)
	}
	r.Outages = o
	return nil
}

func (b *bench) outage(ctx context.Context, name string, routes int) (round outageRound, err error) {
	c, err := b.startCluster(ctx, name)
	if err != nil {
		return round, err
	}
	defer c.close()
	backend, err := b.startBackend()
	if err != nil {
		return round, err
	}
	defer backend.close()
	nodes, err := c.startRealNodes(ctx, "n", outageNodes)
	defer func() { killAll(nodes) }()
	if err != nil {
		return round, err
	}
	fresh, err := c.startRealNodes(ctx, "fresh", freshNodes)
	defer func() { killAll(fresh) }()
	if err != nil {
		return round, err
	}
	if _, err := c.operator.apply(ctx, document(routes, backend.port, "127.0.0.1", backend.port), time.Now()); err != nil {
		return round, err
	}
	killAll(fresh)
	outdated := nodes[1:]
	killAll(outdated)
	if _, err := c.operator.apply(ctx, document(routes, 33_000, "127.0.0.1", backend.port), time.Now()); err != nil {
		return round, err
	}
	c.control.Kill()
	if round.Newer, err = startAll(ctx, outdated, "2"); err != nil {
		return round, err
	}
	for _, n := range fresh {
		if err := os.RemoveAll(filepath.Join(n.data(), "bundles")); err != nil {
			return round, err
		}
	}
	round.Fresh, err = startAll(ctx, fresh, "2")
	return round, err
}

// startAll starts nodes concurrently, waits until all are ready and serve the revision, and returns the elapsed
// time.
func startAll(ctx context.Context, nodes []*realNode, revision string) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, outageTimeout)
	defer cancel()
	began := time.Now()
	for _, n := range nodes {
		if err := n.start(); err != nil {
			return 0, err
		}
	}
	for _, n := range nodes {
		err := poll(ctx, 10*time.Millisecond, func() (bool, error) {
			return n.revision(ctx) == revision && respondsOK(ctx, "http://"+n.admin+"/readyz"), nil
		})
		if err != nil {
			return 0, fmt.Errorf("node %s does not serve revision %s: %w\n%s", n.name, revision, err, n.process.Output())
		}
	}
	return time.Since(began), nil
}

// revision returns the node's revision from its metrics, or "" if there is no response.
func (n *realNode) revision(ctx context.Context) string {
	value, err := metric(ctx, n.admin, "pyserve_revision")
	if err != nil {
		return ""
	}
	return strconv.Itoa(int(value))
}

func (o *outages) table(b *bytes.Buffer) {
	fmt.Fprintf(b, "\nWithout a control node, %d routes: time from node startup until all are up to date, in s:\n\n"+
		"| round | %d nodes that missed a revision | %d nodes with empty disks |\n|---:|---:|---:|\n",
		o.Routes, outageNodes-1, freshNodes)
	var newer, fresh time.Duration
	for i, r := range o.Rounds {
		fmt.Fprintf(b, "| %d | %.2f | %.2f |\n", i+1, r.Newer.Seconds(), r.Fresh.Seconds())
		newer, fresh = max(newer, r.Newer), max(fresh, r.Fresh)
	}
	fmt.Fprintf(b, "\nA node with a revision waits %v for a control node before contacting its peers. Targets: "+
		"up to date within %v after that: %s; with an empty disk within %v: %s.\n",
		controlWait, outageTarget, harness.Met(newer-controlWait <= outageTarget), outageTarget, harness.Met(fresh <= outageTarget))
}
