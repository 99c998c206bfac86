package apply

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/apply/safe"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/traffic"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	// latestBaseline is how long an apply measures the traffic just before the change.
	latestBaseline = time.Second
	// probingNodes is the number of nodes that probe backends. probeTimeout exceeds the nodes' own timeout.
	probingNodes = 3
	probeTimeout = 5 * time.Second
)

// checkHarm refuses a prepared proposal of the safe strategy if it would harm recent requests. Otherwise it stores
// the proposal's watch, if there is one.
func (op *operation) checkHarm(
	ctx context.Context, p *proposal, prepared []string, replay *operatorv1.ReplayResult,
) (*operatorv1.ApplyResult, error) {
	for _, n := range replay.GetNodes() {
		if n.GetFailure() != "" && !op.options.GetReplay() { // a plan lists these nodes itself
			op.warn(fmt.Sprintf("requests to node %s were not checked: %s", n.GetName(), n.GetFailure()))
		}
	}
	if op.options.GetNoBackendContact() {
		op.warn("no backend was contacted, because of --untrusted or the role planner: " +
			"an apply may still be refused for an unreachable backend")
	}

	first, sampled := op.ledger.Sample(ctx), time.Now()
	facts := safe.Facts{
		Now: op.Watches.options.Now(), Replay: replay.GetSum(), Past: op.baseline(),
		Use:      op.Watches.recordUse(ctx),
		Manifest: op.revisions.sites.Manifest,
		Probe: func(live, next []string) *fleetv1.UnreachablePools {
			return op.probeProposal(ctx, p, prepared, live, next)
		},
	}
	if p.rollback {
		if harm := p.change.PredictRollback(facts).Harm(); harm != "" {
			return op.refused(visible.Text(harm)), nil
		}
		return nil, nil
	}

	prediction := p.change.Predict(facts)
	if err := context.Cause(ctx); err != nil {
		return nil, fmt.Errorf("nothing was changed: %w", err)
	}
	for _, warning := range prediction.Warnings {
		op.warn(visible.Text(warning))
	}
	if harm := visible.Text(prediction.Harm()); harm != "" && op.options.GetAcceptHarm() {
		op.warn(harm + "; accepted with --yes")
	} else if harm != "" {
		result := op.refused(harm + "; if that is intended, use --yes")
		result.PredictedHarm, result.BackendUnreachable = true, prediction.OnlyUnreachable()
		return result, nil
	}
	p.accepted = prediction.Accepted()
	if op.options.GetDryRun() || p.watch == 0 {
		return nil, nil
	}

	if len(facts.Past) > 0 {
		if err := backoff.Sleep(ctx, latestBaseline-time.Since(sampled)); err != nil {
			return nil, fmt.Errorf("nothing was changed: %w", err)
		}
		last := op.ledger.Sample(ctx)
		facts.Past = op.baseline()
		facts.Past.UpdateFailing(first, last)
	}
	return nil, op.storeWatch(ctx, p, p.change.Record(prediction, facts, op.Watches.unhealthy()))
}

// baseline returns the recent traffic, preferably under the active config.
func (r *Rollouts) baseline() traffic.ByRoute {
	revisions, digests := r.store.Revisions(), map[uint64]bundle.Digest{}
	for _, one := range revisions {
		digests[one.Number] = one.Digest
	}
	current := func(revision uint64) bool { return digests[revision] == revisions[0].Digest }
	undone := func(revision uint64) bool {
		return slices.ContainsFunc(revisions, func(one store.Revision) bool {
			return one.Restores > 0 && one.Restores < revision && revision < one.Number
		})
	}
	if len(revisions) == 0 {
		return nil
	}
	return r.ledger.Baseline(current, undone)
}

// storeWatch stores a watch before its revision, so that no crash leaves the revision unwatched.
func (op *operation) storeWatch(ctx context.Context, p *proposal, m *storev1.Watch) error {
	rollback := store.NewRequestID()
	m.Revision, m.Digest, m.Parent = p.number, p.target.Release.GetDigest(), op.revisions.activeNumber()
	m.RequestId, m.RollbackId = op.options.GetRequestId(), rollback[:]
	m.Duration, m.State = durationpb.New(p.watch), storev1.RolloutState_ROLLOUT_STATE_RUNNING
	previous := op.Watches.of(op.team)
	if revision, _ := op.Watches.revisionOf(previous); revision.Number == 0 {
		previous = resumed(previous)
	}
	_, latest := op.Watches.revisionOf(previous)
	p.change.Inherit(m, previous, latest && previous.GetState() == watchRunning, op.Watches.options.Now())

	if err := op.store.StartWatch(audit.WithoutNote(ctx), m); err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	op.watched = p.number
	return nil
}

// probeProposal is a [safe.Probe] for a proposal that the named nodes have prepared.
func (op *operation) probeProposal(ctx context.Context, p *proposal, nodes, live, next []string) *fleetv1.UnreachablePools {
	if op.options.GetNoBackendContact() || len(nodes) == 0 {
		return nil
	}
	if op.options.GetDryRun() { // nodes lack the endpoints of newly discovered backends
		next = slices.DeleteFunc(next, func(pool string) bool {
			key := p.change.NewDiscoveryKey(pool)
			if key != "" {
				op.warn("the endpoints of " + key + " are checked only by an apply")
			}
			return key != ""
		})
	}
	found := probe(ctx, op.fleet, nodes, &fleetv1.PoolProbe{Live: live, Prepared: next, Release: p.target.Release})
	if found == nil {
		op.warn("the backends were not checked, because no node responded or the nodes are older than 0.4.0")
	}
	return found
}

// probe returns the pools that most of the responding nodes cannot reach, or nil if no node responds.
func probe(ctx context.Context, f *fleet.Fleet, nodes []string, m *fleetv1.PoolProbe) *fleetv1.UnreachablePools {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	results := make([]*fleetv1.UnreachablePools, min(len(nodes), probingNodes))
	var group sync.WaitGroup
	for i := range results {
		group.Go(func() {
			result, _ := f.SendCommand(ctx, nodes[i], &fleetv1.NodeCommand{Probe: m}) // the caller reports a lack of results
			results[i] = result.GetUnreachable()
		})
	}
	group.Wait()
	if results = slices.DeleteFunc(results, func(r *fleetv1.UnreachablePools) bool { return r == nil }); len(results) == 0 {
		return nil
	}
	majority := func(pools func(*fleetv1.UnreachablePools) map[string]string) map[string]string {
		failures, votes := map[string]string{}, map[string]int{}
		for _, r := range results {
			for pool, failure := range pools(r) {
				failures[pool], votes[pool] = failure, votes[pool]+1
			}
		}
		maps.DeleteFunc(failures, func(pool, _ string) bool { return 2*votes[pool] <= len(results) })
		return failures
	}
	return &fleetv1.UnreachablePools{
		Live: majority((*fleetv1.UnreachablePools).GetLive), Prepared: majority((*fleetv1.UnreachablePools).GetPrepared),
	}
}

// followWatch emits the progress of the watch that an apply has started, if any, and returns the apply's final result.
func (op *operation) followWatch(ctx context.Context, applied *operatorv1.ApplyResult) (*operatorv1.ApplyResult, error) {
	ticker := time.NewTicker(followInterval)
	defer ticker.Stop()
	var last *operatorv1.RolloutStatus
	for {
		changed, m := op.store.Changed(), op.Watches.of(op.team)
		if id := op.options.GetRequestId(); len(id) > 0 && string(id) == string(m.GetRequestId()) {
			op.watched = m.GetRevision() // an earlier attempt may have started the watch
		}
		var status *operatorv1.RolloutStatus
		switch {
		case op.watched == 0:
			return applied, nil
		case m.GetRevision() != op.watched && !slices.Contains(m.GetInherited(), op.watched):
			status = &operatorv1.RolloutStatus{
				Revision: op.watched, Watch: true, State: string(operatorv1.RolloutDone), Reason: supersededReason,
			}
		default:
			status = op.Watches.status(m)
		}
		if !proto.Equal(status, last) {
			op.emit(&operatorv1.ApplyEvent{Event: &operatorv1.ApplyEvent_Rollout{Rollout: status}})
			last = status
		}
		switch state := status.RolloutState(); {
		case state == operatorv1.RolloutDone:
			if routes := status.GetLockedOut(); len(routes) > 0 {
				op.warn(describeLockout(routes) + "; if that is a mistake, run pyservectl rollback")
			}
			return applied, nil
		case state == operatorv1.RolloutRegressed:
			return op.result(operatorv1.ApplyOutcome_APPLY_OUTCOME_INCOMPLETE, status.GetReason()), nil
		case state != operatorv1.RolloutWatching:
			return op.refused(status.GetReason()), nil
		case !op.leadership.IsLeaderOrStandalone():
			return nil, op.leadership.NotLeaderError()
		}
		select {
		case <-changed:
		case <-ticker.C:
		case <-op.fleet.Closed():
			return nil, fleet.ErrClosed
		case <-ctx.Done():
			return nil, fmt.Errorf("revision %d is active and still being watched: %w", op.watched, context.Cause(ctx))
		}
	}
}
