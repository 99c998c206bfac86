package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/e2e/bench/harness"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// failovers holds the measurements of leader changes among three control nodes.
type failovers struct {
	Nodes int `json:"nodes"`
	// Time from kill -9 (Killed) or SIGTERM (Handed) until another control node accepts a write, meaning that
	// every node has prepared it and a majority of control nodes has stored it.
	Killed []time.Duration `json:"killed"`
	Handed []time.Duration `json:"handed"`
	// Written counts the accepted writes. Half of them were in flight when the leader stopped and were
	// retried with the same request ID. Lost counts writes missing from the history, and Twice counts
	// duplicates.
	Written int `json:"written"`
	Lost    int `json:"lost"`
	Twice   int `json:"twice"`
}

// write is a config to apply. Its message is unique; a retry reuses the request ID.
type write struct {
	text    []byte
	message string
	id      [16]byte
}

func newWrite(message string, middle int) write {
	w := write{text: document(failoverRoutes, middle, "10.1.2.3", 8000), message: message}
	rand.Read(w.id[:])
	return w
}

// maxHeadStart is the maximum delay between starting a write and stopping the leader.
const maxHeadStart = 20 * time.Millisecond

// failoverRoutes is the number of routes in each config.
const failoverRoutes = 10

// measureFailovers stops the leader during a write, alternating between SIGKILL and SIGTERM.
func (b *bench) measureFailovers(ctx context.Context, r *report) error {
	first, err := b.startCluster(ctx, "failover")
	if err != nil {
		return err
	}
	controls := []*cluster{first}
	defer func() {
		for _, c := range controls {
			c.close()
		}
	}()
	result := &failovers{Nodes: b.options.nodes[0]}
	if err := first.grow(ctx, result.Nodes); err != nil {
		return err
	}
	for _, name := range []string{"c2", "c3"} {
		c, err := first.join(ctx, name)
		if err != nil {
			return err
		}
		controls = append(controls, c)
		first.fleet.addresses = append(first.fleet.addresses, c.fleet.addresses...)
	}
	if err := first.settle(ctx, document(failoverRoutes, 8000, "10.1.2.3", 8000)); err != nil {
		return err
	}
	for i := range 2 * b.options.rounds {
		killed := i%2 == 0
		took, err := failover(ctx, controls, i, killed)
		if err != nil {
			return err
		}
		if killed {
			result.Killed = append(result.Killed, took)
		} else {
			result.Handed = append(result.Handed, took)
		}
		note("another control node accepted a write %s ms after the leader %s",
			ms(took), map[bool]string{true: "was killed", false: "received SIGTERM"}[killed])
	}
	leader, err := awaitControls(ctx, controls)
	if err != nil {
		return err
	}
	r.Failovers = result
	return result.check(ctx, leader.operator, 2*b.options.rounds)
}

// check counts the occurrences of each accepted write in the history.
func (f *failovers) check(ctx context.Context, o *operator, rounds int) error {
	stream, err := o.client.ListRevisions(ctx, &operatorv1.ListRevisionsRequest{})
	if err != nil {
		return err
	}
	times := map[string]int{}
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return err
		}
		for _, r := range m.GetRevisions() {
			times[r.GetMessage()]++
		}
	}
	for round := range rounds {
		for _, message := range []string{duringFailover(round), afterFailover(round)} {
			f.Written++
			switch n := times[message]; {
			case n == 0:
				f.Lost++
			case n > 1:
				f.Twice++
			}
		}
	}
	return nil
}

// duringFailover and afterFailover return the revision messages for a round's two writes.
func duringFailover(round int) string { return fmt.Sprintf("round %d, during the failover", round) }
func afterFailover(round int) string  { return fmt.Sprintf("round %d, after the failover", round) }

// failover stops the leader, measures the time until another control node accepts a write, and restarts the
// old leader.
func failover(ctx context.Context, controls []*cluster, round int, kill bool) (time.Duration, error) {
	leader, err := awaitControls(ctx, controls)
	if err != nil {
		return 0, err
	}
	var others []*cluster
	for _, c := range controls {
		if c != leader {
			others = append(others, c)
		}
	}
	interrupted, next := newWrite(duringFailover(round), 20_001+round), newWrite(afterFailover(round), 8001+round)
	stored := make(chan struct{})
	go func() {
		defer close(stored)
		leader.operator.store(ctx, interrupted) // the result is ignored; the write is retried below
	}()
	defer func() { <-stored }() // returns when the leader exits or store times out
	if err := harness.Sleep(ctx, mathrand.N(maxHeadStart)); err != nil {
		return 0, err
	}
	began := time.Now()
	if kill {
		leader.control.Kill()
	} else if err := leader.control.Terminate(); err != nil {
		return 0, err
	}
	if err := storeAtNewLeader(ctx, others, leader.name, next); err != nil {
		return 0, err
	}
	took := time.Since(began)
	if err := storeAtNewLeader(ctx, others, leader.name, interrupted); err != nil {
		return 0, err
	}
	select {
	case <-leader.control.Ended:
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}
	return took, leader.start(ctx)
}

// storeAtNewLeader tries the control nodes in turn until there is a new leader and the write is accepted.
func storeAtNewLeader(ctx context.Context, controls []*cluster, old string, w write) error {
	for attempt := 0; ctx.Err() == nil; attempt++ {
		c := controls[attempt%len(controls)]
		leader, err := c.operator.leader(ctx)
		if err != nil || leader == "" || leader == old {
			if err := harness.Sleep(ctx, time.Millisecond); err != nil {
				return err
			}
			continue
		}
		switch err := c.operator.store(ctx, w); {
		case err == nil:
			return nil
		case errors.Is(err, errRefused):
			return err
		}
	}
	return context.Cause(ctx)
}

// awaitControls waits until all control nodes are connected and up to date, and returns the leader.
func awaitControls(ctx context.Context, controls []*cluster) (leader *cluster, err error) {
	err = poll(ctx, 20*time.Millisecond, func() (bool, error) {
		m, err := controls[0].operator.client.ListControls(ctx, &operatorv1.ListControlsRequest{})
		if err != nil {
			return false, nil // the control node is still starting
		}
		leader = nil
		ready := 0
		for _, row := range m.GetControls() {
			if row.GetReachable() && row.GetVoter() && row.GetLag() == 0 {
				ready++
			}
			for _, c := range controls {
				if row.GetRole() == "leader" && row.GetName() == c.name {
					leader = c
				}
			}
		}
		if leader == nil || ready < len(controls) {
			return false, nil
		}
		return leader.operator.converged(ctx)
	})
	if err != nil {
		return nil, fmt.Errorf("waiting until all control nodes are up to date: %w", err)
	}
	return leader, nil
}

// leader returns the leader's name according to this control node, or "".
func (o *operator) leader(ctx context.Context) (string, error) {
	m, err := o.client.ListControls(ctx, &operatorv1.ListControlsRequest{Local: true})
	if err != nil {
		return "", err
	}
	for _, row := range m.GetControls() {
		if row.GetRole() == "leader" {
			return row.GetName(), nil
		}
	}
	return "", nil
}

// errRefused means that the control node rejected a write. Retrying does not help.
var errRefused = errors.New("write rejected")

// store sends a write and returns once the revision is stored, without waiting until the nodes serve it.
func (o *operator) store(ctx context.Context, w write) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	stream, err := o.client.Apply(ctx)
	if err != nil {
		return err
	}
	for _, m := range []*operatorv1.ApplyRequest{
		{Message: &operatorv1.ApplyRequest_Options{Options: &operatorv1.ApplyOptions{
			Detach: true, Timeout: durationpb.New(5 * time.Second), Message: w.message, RequestId: w.id[:],
		}}},
		{Message: &operatorv1.ApplyRequest_Part{Part: &operatorv1.FilePart{Data: w.text}}},
	} {
		if err := stream.Send(m); err != nil {
			return err
		}
	}
	if err := stream.CloseSend(); err != nil {
		return err
	}
	for {
		event, err := stream.Recv()
		if err != nil {
			return err
		}
		if r := event.GetResult(); r != nil {
			// A retried write returns APPLIED if the first attempt stored it and a newer revision is active.
			if r.GetOutcome() != operatorv1.ApplyOutcome_APPLY_OUTCOME_DETACHED &&
				r.GetOutcome() != operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED {
				return fmt.Errorf("%w: %s: %s", errRefused, r.GetOutcome(), r.GetReason())
			}
			return nil
		}
	}
}
