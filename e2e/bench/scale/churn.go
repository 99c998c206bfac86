package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pyserve/pyserve/e2e/bench/harness"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// churns holds the measurements of a fleet whose nodes are continually replaced.
type churns struct {
	Nodes    int           `json:"nodes"` // concurrently running nodes
	Duration time.Duration `json:"duration"`
	// Number of stopped nodes, by stop method.
	Terminated int `json:"terminated"`
	Killed     int `json:"killed"`
	Vanished   int `json:"vanished"`
	// Applies holds the duration of each apply during the churn. Failed describes each apply that missed a
	// connected node.
	Applies []time.Duration `json:"applies"`
	Failed  []string        `json:"failed"`
	// Settled is the time from the last stop until status listed only the running nodes, all on the active
	// revision.
	Settled time.Duration `json:"settled"`
	// Rows is the number of nodes listed in the cluster status after churnRest.
	Rows int `json:"rows"`
	// Before, Halfway and After hold the resource usage of the control node and the steady nodes.
	Before  []usage `json:"before"`
	Halfway []usage `json:"halfway"`
	After   []usage `json:"after"`
}

const (
	// churnNodes is the maximum number of concurrently running nodes.
	churnNodes = 50
	// steadyNodes is the number of nodes that are never stopped.
	steadyNodes = 2
	// stopEvery is the interval between node shutdowns.
	stopEvery = time.Second
	// applyEvery is the pause between two applies.
	applyEvery = 3 * time.Second
	// vanishedFor is how long an unreachable node keeps running. It exceeds the failure detection time.
	vanishedFor = 20 * time.Second
	// churnRest is the time allowed for the cluster status to converge after the last node is stopped.
	churnRest = time.Minute
	// churnForgetAfter is the control node's --forget-after, after which non-ephemeral nodes disappear from
	// status.
	churnForgetAfter = 30 * time.Second
	churnRoutes      = 10
)

// measureChurn replaces one node per second while applying revisions.
func (b *bench) measureChurn(ctx context.Context, r *report) error {
	c, err := b.startCluster(ctx, "churn", "env", "PYSERVE_FORGET_AFTER="+churnForgetAfter.String())
	if err != nil {
		return err
	}
	defer c.close()
	fleet := &changingFleet{cluster: c}
	defer fleet.close()
	result := &churns{Nodes: min(churnNodes, b.options.nodes[len(b.options.nodes)-1]), Duration: b.options.churn}
	steady, err := c.startRealNodes(ctx, "steady", steadyNodes)
	defer func() { killAll(steady) }()
	if err != nil {
		return err
	}
	fleet.steady = steady
	for len(fleet.running) < result.Nodes-steadyNodes {
		if err := fleet.add(); err != nil {
			return err
		}
		// Start the nodes one at a time, since they share this machine.
		if err := c.awaitNode(ctx, fleet.running[len(fleet.running)-1].realNode); err != nil {
			return err
		}
	}
	if _, err := fleet.settle(ctx); err != nil {
		return err
	}
	if _, err := c.operator.apply(ctx, document(churnRoutes, 20_000, "127.0.0.1", 9), time.Now()); err != nil {
		return err
	}
	if err := harness.Sleep(ctx, settledTime); err != nil {
		return err
	}
	if result.Before, err = fleet.usage(ctx); err != nil {
		return err
	}
	if err := result.run(ctx, fleet); err != nil {
		return err
	}
	last := time.Now()
	if _, err := fleet.settle(ctx); err != nil {
		return err
	}
	result.Settled = time.Since(last)
	note("status converged %v after the last stop", result.Settled)
	if b.options.churn >= churnRest { // skipped in a quick test
		if err := harness.Sleep(ctx, churnRest-result.Settled); err != nil {
			return err
		}
	}
	if result.Rows, err = fleet.settle(ctx); err != nil {
		return err
	}
	result.After, err = fleet.usage(ctx)
	r.Churns = result
	return err
}

// run stops and starts nodes while applying revisions, until the scenario ends.
func (r *churns) run(ctx context.Context, fleet *changingFleet) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var applying sync.WaitGroup
	applying.Go(func() { r.apply(ctx, fleet.cluster.operator) })
	defer applying.Wait()
	defer cancel() // runs before applying.Wait
	ticker := time.NewTicker(stopEvery)
	defer ticker.Stop()
	began := time.Now()
	for i := 0; time.Since(began) < r.Duration; i++ {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if err := fleet.replaceOne(r, i); err != nil {
			return err
		}
		if r.Halfway == nil && time.Since(began) >= r.Duration/2 {
			var err error
			if r.Halfway, err = fleet.usage(ctx); err != nil {
				return err
			}
		}
		if i%60 == 59 {
			note("%d nodes were stopped", i+1)
		}
	}
	return nil
}

// apply applies successive revisions until ctx is done.
func (r *churns) apply(ctx context.Context, o *operator) {
	for i := 1; ctx.Err() == nil; i++ {
		began := time.Now()
		_, err := o.apply(ctx, document(churnRoutes, 20_000+i, "127.0.0.1", 9), began)
		if ctx.Err() != nil {
			return
		}
		r.Applies = append(r.Applies, time.Since(began))
		if err != nil {
			r.Failed = append(r.Failed, err.Error())
			note("apply %d: %v", i, err)
		}
		harness.Sleep(ctx, applyEvery) // the loop checks ctx
	}
}

// changingFleet holds real nodes that stop and are replaced. Its methods must not be called concurrently.
type changingFleet struct {
	cluster *cluster
	steady  []*realNode
	running []*changingNode // in start order
	leaving []*changingNode // stopped, but their processes may still run
	started int             // number of names in use so far
}

// changingNode is a node that will be stopped.
type changingNode struct {
	*realNode
	// returns is set if the node restarts with the same name and disk. Other nodes are replaced by nodes with
	// new names.
	returns bool
	// killAt is the time at which a suspended node's process is killed. It is zero if the node was stopped in
	// another way.
	killAt time.Time
}

// add starts a new node. Nodes cycle through three kinds: ephemeral, restarting and ordinary.
func (f *changingFleet) add() error {
	f.started++
	var flags []string
	if f.started%3 == 0 {
		flags = []string{"--ephemeral"}
	}
	n, err := f.cluster.newRealNode(fmt.Sprintf("n%d", f.started), flags...)
	if err != nil {
		return err
	}
	if err := n.start(); err != nil {
		return err
	}
	f.running = append(f.running, &changingNode{realNode: n, returns: f.started%3 == 1})
	return nil
}

// replaceOne stops the oldest node and starts its replacement. i selects the stop method.
func (f *changingFleet) replaceOne(r *churns, i int) error {
	if len(f.running) == 0 { // a small fleet whose nodes are all restarting
		return f.restartStopped()
	}
	n := f.running[0]
	f.running = f.running[1:]
	f.leaving = append(f.leaving, n)
	var err error
	switch i / 3 % 3 { // pair every stop method with every kind of node
	case 0:
		r.Terminated++
		err = n.process.Terminate()
	case 1:
		r.Killed++
		n.process.Kill()
	case 2:
		r.Vanished++
		n.killAt = time.Now().Add(vanishedFor)
		err = n.process.Suspend()
	}
	if err != nil {
		return fmt.Errorf("stop %s: %w\n%s", n.name, err, n.process.Output())
	}
	if !n.returns {
		if err := f.add(); err != nil {
			return err
		}
	}
	return f.restartStopped()
}

// restartStopped restarts the stopped nodes whose returns field is set, once their processes have exited.
func (f *changingFleet) restartStopped() error {
	var errs []error
	f.leaving = slices.DeleteFunc(f.leaving, func(n *changingNode) bool {
		if !n.killAt.IsZero() && time.Now().After(n.killAt) {
			n.process.Kill()
		}
		select {
		case <-n.process.Ended:
		default:
			return false
		}
		if n.returns {
			n.killAt = time.Time{}
			errs = append(errs, n.start())
			f.running = append(f.running, n)
		}
		return true
	})
	return errors.Join(errs...)
}

// settle waits until the cluster status has converged and lists exactly the running nodes. It returns the number
// of nodes listed.
func (f *changingFleet) settle(ctx context.Context) (rows int, err error) {
	var m *operatorv1.GetStatusResponse
	err = poll(ctx, 500*time.Millisecond, func() (bool, error) {
		if err := f.restartStopped(); err != nil {
			return false, err
		}
		m, err = f.cluster.operator.client.GetStatus(ctx, &operatorv1.GetStatusRequest{})
		return len(f.leaving) == 0 && f.matches(m), err
	})
	if err != nil {
		return 0, fmt.Errorf("status does not list exactly the %d running nodes: %w\n%v\n%s",
			len(f.running)+len(f.steady), err, m, f.cluster.control.Output())
	}
	return len(m.GetNodes()), nil
}

func (f *changingFleet) matches(m *operatorv1.GetStatusResponse) bool {
	var listed, running []string
	for _, n := range m.GetNodes() {
		listed = append(listed, n.GetName())
	}
	for _, n := range f.running {
		running = append(running, n.name)
	}
	for _, n := range f.steady {
		running = append(running, n.name)
	}
	slices.Sort(listed)
	slices.Sort(running)
	return slices.Equal(listed, running) && (m.GetConverged() || m.GetRevision() == 0)
}

// usage returns the resource usage of the control node and each steady node.
func (f *changingFleet) usage(ctx context.Context) ([]usage, error) {
	control, err := usageOf(ctx, "control", f.cluster.control.PID(), f.cluster.admin)
	all := []usage{control}
	for _, n := range f.steady {
		if err != nil {
			break
		}
		var u usage
		u, err = usageOf(ctx, n.name, n.process.PID(), n.admin)
		all = append(all, u)
	}
	return all, err
}

func (f *changingFleet) close() {
	for _, n := range append(f.running, f.leaving...) {
		n.process.Kill()
	}
}
