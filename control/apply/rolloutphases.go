package apply

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/apply/rollout"
	"github.com/pyserve/pyserve/control/apply/safe"
	"github.com/pyserve/pyserve/control/apply/waves"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// rollOut prepares, stores and commits next as the active revision. The caller must hold the rollout lock.
func (op *operation) rollOut(ctx context.Context, next nextRevision) (result *operatorv1.ApplyResult, err error) {
	next.author, next.request, next.restores = op.author, op.request, op.restores
	next.message = visible.Text(next.message) // older control nodes and clients display it unescaped
	p := &proposal{nextRevision: next, sites: newSiteRollout(op.revisions.sites, op.fleet, op.store.Active(), next.bundle)}
	if result, err := op.preflight(ctx, p); result != nil || err != nil {
		return result, err
	}
	if err := op.chooseStrategy(ctx, p); err != nil {
		return nil, err
	}
	if reason := op.upgradeReason(model.Syntax{Since: 4, Form: "the strategy `safe`"}); p.change != nil && reason != "" {
		return op.refused(reason), nil
	}
	epoch, number := op.epochs.nextRelease()
	if p.number, err = op.store.SkipRolledBack(number); err != nil {
		return nil, err
	}
	finish := op.recordProgress(p)
	defer func() { finish(result, err) }()
	if p.waves != nil {
		if err := op.store.CheckRollout(); err != nil {
			return op.refused(fmt.Sprintf("%v; or apply it to all nodes at once with --strategy all", err)), nil
		}
		epoch = op.epochs.Next()
	}
	if p.target, err = op.sign(p, epoch); err != nil {
		return nil, err
	}
	audit.Describe(ctx, "revision %d, digest %s", p.number, next.bundle.Digest())
	plan, err := op.prepare(ctx, p.target)
	switch {
	case err != nil:
		return nil, err
	case plan.Next() == rollout.Abort:
		return op.abort(p, op.refused(plan.Reason())), nil
	}
	if result, err := op.checkAssertions(ctx, p, plan.In(rollout.Prepared)); err != nil {
		op.fleet.Withdraw(p.target)
		return nil, err
	} else if result != nil {
		return op.abort(p, result), nil
	}
	replay := op.replayIfNeeded(ctx, p, plan)
	if p.change != nil {
		if result, err := op.checkHarm(ctx, p, plan.In(rollout.Prepared), replay); err != nil {
			op.fleet.Withdraw(p.target)
			return nil, err
		} else if result != nil {
			return op.abort(p, result), nil
		}
	}
	warnings, err := op.prepareCertificates(ctx, p.resources, op.team, op.options.GetDryRun())
	if err != nil {
		op.fleet.Withdraw(p.target)
		return nil, fmt.Errorf("nothing was changed: %w", err)
	}
	for _, warning := range warnings {
		op.warn(warning)
	}
	if op.options.GetDryRun() {
		return op.endDryRun(ctx, p.target)
	}
	return op.activate(ctx, p, plan)
}

// A proposal is the next revision with the state of its rollout.
type proposal struct {
	nextRevision
	sites   siteRollout
	changes []*operatorv1.Change
	waves   *resourcev1.Rollout // nil to update all nodes at once
	number  uint64
	target  *fleet.Target

	// Only for the safe strategy.
	change   *safe.Change
	watch    time.Duration
	accepted []string // routes with accepted harm
}

// preflight makes the proposal's sites and endpoint lists available, and emits its changes and warnings. It returns a
// result if the proposal is rejected.
func (op *operation) preflight(ctx context.Context, p *proposal) (_ *operatorv1.ApplyResult, err error) {
	if err := p.sites.distribute(ctx, op.options.GetDryRun()); err != nil {
		return op.refusedForSites(ctx, err)
	}
	if p.changes, err = op.emitChanges(p.nextRevision); err != nil {
		return nil, err
	}
	for _, warning := range op.revisions.openings(op.team, op.store.Active(), p.resources) {
		op.emit(&operatorv1.ApplyEvent{Event: &operatorv1.ApplyEvent_Problem{Problem: warning}})
	}
	if reason := op.removalRefusal(p.nextRevision, p.changes); reason != "" {
		return op.refused(reason), nil
	}
	if moved := op.movedToLocalCA(p.resources); len(moved) > 0 && !p.rollback && !op.test &&
		!op.options.GetAcceptHarm() {
		result := op.refused(fmt.Sprintf("the local CA would replace the ACME certificates of %s, such as %s; "+
			"to keep them, list them in ssl.acme.hosts; if that is intended, use --yes",
			visible.Count(len(moved), "host"), moved[0]))
		result.PredictedHarm = true
		return result, nil
	}
	if err := op.warnOfRemovedRoutes(p.resources); err != nil {
		return nil, err
	}
	warnings, refusal, err := op.prepareEndpoints(ctx, p.resources, op.options.GetDryRun())
	if err != nil {
		return nil, fmt.Errorf("nothing was changed: %w", err)
	}
	for _, warning := range warnings {
		op.warn(warning)
	}
	if refusal != "" {
		return op.refused(visible.Text(refusal)), nil
	}
	return nil, op.ensureSessionKey(ctx, p.resources)
}

// emitChanges emits an event for each difference between next and the active revision, and returns the
// differences.
func (op *operation) emitChanges(next nextRevision) ([]*operatorv1.Change, error) {
	changes, err := op.revisions.Of(next.team).changes(op.store.Active(), next.state.Resources(next.team))
	if errors.Is(err, model.ErrNewerVersion) { // a downgraded control node must be able to replace the revision
		op.warn("cannot list the changes: " + err.Error())
	} else if err != nil {
		return nil, err
	}
	for _, change := range changes {
		op.emit(&operatorv1.ApplyEvent{Event: &operatorv1.ApplyEvent_Change{Change: change}})
	}
	return changes, nil
}

// sign returns the signed target to offer to the nodes.
func (op *operation) sign(p *proposal, epoch uint64) (_ *fleet.Target, err error) {
	offered := p.bundle
	if op.options.GetDryRun() {
		if offered, err = withoutNewProbes(offered, op.store.Active()); err != nil {
			return nil, err
		}
	}
	release := bundle.Sign(op.ca.ReleaseKey(), epoch, p.number, offered.Digest())
	return &fleet.Target{Release: release, Bundle: offered, Rollback: p.rollback}, nil
}

// abort withdraws a proposal that was refused after it was offered to the nodes.
func (op *operation) abort(p *proposal, result *operatorv1.ApplyResult) *operatorv1.ApplyResult {
	op.fleet.Withdraw(p.target)
	if !op.options.GetDryRun() {
		op.activator.log.finished(p.number, p.nextRevision, result)
	}
	return result
}

// activate stores a prepared proposal and waits for the nodes to commit it, or starts its waves and returns
// errInWaves.
func (op *operation) activate(ctx context.Context, p *proposal, plan *rollout.Rollout) (*operatorv1.ApplyResult, error) {
	withdrawSites := p.sites.announce(ctx, plan.In(rollout.Prepared))
	if p.waves != nil {
		if err := op.startWaves(ctx, p); err != nil {
			withdrawSites()
			return nil, err
		}
		return nil, errInWaves
	}
	if p.rollback {
		op.activator.log.expectRollback(p.number)
	}
	if conflict, err := op.activator.commitToStore(ctx, p.target, p.nextRevision); conflict || err != nil {
		op.fleet.Withdraw(p.target)
		withdrawSites()
		if conflict {
			return op.refused("another revision was committed concurrently"), nil
		}
		return nil, err
	}
	op.activator.activated(ctx, p.target, p.nextRevision)
	op.logger.Info("new revision", "revision", p.number, "digest", p.bundle.Digest().Short(), "author", p.author,
		"changes", len(p.changes))
	if op.options.GetDetach() {
		return op.result(operatorv1.ApplyOutcome_APPLY_OUTCOME_DETACHED, ""), nil
	}
	result, err := op.commit(ctx, plan, p.target)
	op.activator.log.finished(p.number, p.nextRevision, result)
	return result, err
}

// replayIfNeeded replays recent requests for the safe strategy or a plan, and emits the result for a plan.
func (op *operation) replayIfNeeded(ctx context.Context, p *proposal, plan *rollout.Rollout) *operatorv1.ReplayResult {
	isPlan := op.options.GetDryRun() && op.options.GetReplay()
	if !isPlan && (p.change == nil || p.rollback) {
		return nil
	}
	result := op.replay(ctx, p.team, p.target, plan.In(rollout.Prepared), op.phaseTimeout())
	if isPlan {
		if current, err := op.revisions.Resources(op.store.Active()); err == nil { // emitChanges already reported any error
			result.Shares, result.UnlistedShares = shareChanges(current, p.resources)
		}
		op.emit(&operatorv1.ApplyEvent{Event: &operatorv1.ApplyEvent_Replay{Replay: result}})
	}
	return result
}

// endDryRun withdraws the dry run's target.
func (op *operation) endDryRun(ctx context.Context, target *fleet.Target) (*operatorv1.ApplyResult, error) {
	op.fleet.Withdraw(target)
	if err := context.Cause(ctx); err != nil {
		return nil, fmt.Errorf("nothing was changed: %w", err)
	}
	return op.result(operatorv1.ApplyOutcome_APPLY_OUTCOME_DRY_RUN, ""), nil
}

// prepare offers the target to every connected node and waits until all have prepared it, one has rejected
// it, or the timeout expires. A control node with a full disk redirects its nodes; if all nodes disconnected
// for that reason, prepare retries once.
func (op *operation) prepare(ctx context.Context, target *fleet.Target) (*rollout.Rollout, error) {
	if !op.leadership.Replicated() {
		return op.prepareOnce(ctx, target)
	}
	before := op.fleet.Nodes()
	plan, err := op.prepareOnce(ctx, target)
	if err != nil || plan.Next() != rollout.Abort || !plan.AllDisconnected() {
		return plan, err
	}
	op.fleet.Withdraw(target)
	moved, err := op.presence.AwaitMoved(ctx, before)
	if err != nil {
		return nil, fmt.Errorf("nothing was changed: %w", err)
	}
	if !moved {
		return plan, nil
	}
	return op.prepareOnce(ctx, target)
}

func (op *operation) prepareOnce(ctx context.Context, target *fleet.Target) (*rollout.Rollout, error) {
	if err := op.presence.AwaitNodes(ctx); err != nil {
		return nil, fmt.Errorf("nothing was changed: %w", err)
	}
	changed, stop := op.fleet.Watch()
	defer stop()
	plan := op.newPlan(op.fleet.Propose(target))
	for _, name := range plan.Names() {
		op.emitNode(name, rollout.Offered, "")
	}
	op.emitDisconnected(plan)
	// No node commits before SetTarget is called, so observe returns at the end of the prepare phase.
	if err := op.observe(ctx, plan, target, changed); err != nil {
		op.fleet.Withdraw(target)
		return nil, fmt.Errorf("nothing was changed: %w", err)
	}
	return plan, nil
}

// newPlan starts a rollout of an owner's change to the named nodes. A node that already rejects the active revision
// does not block a team.
func (op *operation) newPlan(names []string) *rollout.Rollout {
	plan, active := rollout.New(names, op.options.GetSkip()), op.store.Active()
	if op.team == "" {
		return plan
	}
	for _, n := range op.fleet.Nodes() {
		if waves.Lags(n, active) {
			plan.Excuse(n.Name, "it does not serve the active revision either; an admin can see why with pyservectl status")
		}
	}
	return plan
}

// commit waits until every node in the plan serves the target.
func (op *operation) commit(
	ctx context.Context, plan *rollout.Rollout, target *fleet.Target,
) (*operatorv1.ApplyResult, error) {
	changed, stop := op.fleet.Watch()
	defer stop()
	for _, name := range plan.BeginCommit() {
		op.emitNode(name, rollout.Skipped, "")
	}
	if err := op.observe(ctx, plan, target, changed); err != nil {
		return nil, fmt.Errorf("revision %d is stored and nodes are updating: %w", target.Release.GetRevision(), err)
	}
	if err := op.awaitReconnect(ctx, plan, target); err != nil {
		return nil, fmt.Errorf("revision %d is stored and nodes are updating: %w", target.Release.GetRevision(), err)
	}
	if !plan.Complete() {
		return op.result(operatorv1.ApplyOutcome_APPLY_OUTCOME_INCOMPLETE, plan.Reason()), nil
	}
	if len(plan.In(rollout.Committed)) == 0 && len(plan.In(rollout.Skipped)) > 0 {
		return op.result(operatorv1.ApplyOutcome_APPLY_OUTCOME_INCOMPLETE, "every connected node is skipped"), nil
	}
	return op.result(operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED, ""), nil
}

// awaitReconnect waits for the first node to commit if all nodes have disconnected, as when their control
// node fails.
func (op *operation) awaitReconnect(ctx context.Context, plan *rollout.Rollout, target *fleet.Target) error {
	if len(plan.In(rollout.Disconnected)) == 0 {
		return nil
	}
	names := plan.Names()
	var seen []fleet.NodeProgress
	return op.presence.Await(ctx, nodes.ReconnectTime, func() bool {
		seen = op.updatePlan(plan, names, target, seen)
		return len(plan.In(rollout.Committed)) == 0 && op.store.IsLeader()
	})
}

// confirmActive waits until the connected nodes serve the active revision. It does not create a revision.
func (op *operation) confirmActive(ctx context.Context) (*operatorv1.ApplyResult, error) {
	if op.options.GetDetach() || op.options.GetDryRun() { // the caller does not wait for nodes
		result := op.result(operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED, "")
		result.Reason = alreadyActive(result.GetRevision())
		return result, nil
	}
	if err := op.presence.AwaitNodes(ctx); err != nil {
		return nil, fmt.Errorf("revision %d is stored and nodes are updating: %w", op.revisions.activeNumber(), err)
	}
	if !op.waves.HasUnrecordedEnd() { // otherwise the fleet's target is the newest release
		if err := op.epochs.supersedeServed(ctx); err != nil {
			return nil, err
		}
	}
	op.activator.FollowStore() // the store may hold a previous leader's revision that the fleet lacks
	op.fleet.RetryRefused()    // the user may have removed the cause, such as a full disk
	target := op.fleet.Target()
	var names []string
	for _, node := range op.fleet.Nodes() {
		if node.Connected {
			names = append(names, node.Name)
		}
	}
	plan := op.newPlan(names)
	op.emitDisconnected(plan)
	result, err := op.commit(ctx, plan, target)
	if err == nil && result.GetOutcome() == operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED {
		result.Outcome = operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED
	}
	return result, err
}

// batchPerNode is the per-node batching delay for progress reports. Rescanning 1,000 nodes after every report
// would saturate a core.
const batchPerNode = 2 * time.Microsecond

// observe updates the plan with the nodes' states until the phase ends.
func (op *operation) observe(ctx context.Context, plan *rollout.Rollout, target *fleet.Target, changed <-chan struct{}) error {
	timer := time.NewTimer(op.phaseTimeout())
	defer timer.Stop()
	names := plan.Names()
	var seen []fleet.NodeProgress
	for {
		seen = op.updatePlan(plan, names, target, seen)
		// When this control node stops or loses leadership, nodes vanish from its fleet without a disconnect.
		select {
		case <-op.fleet.Closed():
			return fleet.ErrClosed
		default:
		}
		if !op.leadership.IsLeaderOrStandalone() {
			return op.leadership.NotLeaderError()
		}
		if plan.Next() != rollout.Wait {
			return nil
		}
		select {
		case <-changed:
			time.Sleep(time.Duration(len(names)) * batchPerNode)
		case <-timer.C:
			for _, name := range plan.Expire() {
				state, note := plan.State(name)
				op.emitNode(name, state, note)
			}
		case <-op.fleet.Closed():
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// updatePlan records the named nodes' states in the plan and emits an event for each change. It reuses seen's
// backing array.
func (op *operation) updatePlan(
	plan *rollout.Rollout, names []string, target *fleet.Target, seen []fleet.NodeProgress,
) []fleet.NodeProgress {
	seen = op.fleet.AppendProgress(names, target, seen[:0])
	for _, n := range seen {
		if plan.Observe(n.Name, n.State, n.Note) {
			state, note := plan.State(n.Name)
			op.emitNode(n.Name, state, note)
		}
	}
	return seen
}

// emitDisconnected emits an event for each node that is not part of the plan because it is disconnected.
func (op *operation) emitDisconnected(plan *rollout.Rollout) {
	for _, name := range op.presence.DisconnectedNodes() {
		if !slices.Contains(plan.Names(), name) {
			op.emitNode(name, rollout.Disconnected, op.fleet.DisconnectReason(name))
		}
	}
}

var nodePhases = map[rollout.State]operatorv1.NodePhase{
	rollout.Offered:      operatorv1.NodePhase_NODE_PHASE_OFFERED,
	rollout.Prepared:     operatorv1.NodePhase_NODE_PHASE_PREPARED,
	rollout.Committed:    operatorv1.NodePhase_NODE_PHASE_COMMITTED,
	rollout.Refused:      operatorv1.NodePhase_NODE_PHASE_REFUSED,
	rollout.Disconnected: operatorv1.NodePhase_NODE_PHASE_AWAY,
	rollout.TimedOut:     operatorv1.NodePhase_NODE_PHASE_TIMED_OUT,
	rollout.Stopping:     operatorv1.NodePhase_NODE_PHASE_AWAY,
	rollout.Skipped:      operatorv1.NodePhase_NODE_PHASE_SKIPPED,
}

func (op *operation) emitNode(name string, state rollout.State, note string) {
	op.emit(&operatorv1.ApplyEvent{Event: &operatorv1.ApplyEvent_Node{
		Node: &operatorv1.NodeProgress{Name: name, Phase: nodePhases[state], Note: note},
	}})
}

// problemMessage converts a problem to its protobuf form. It replaces invalid UTF-8 quoted from the config,
// which protobuf does not allow.
func problemMessage(p config.Problem) *operatorv1.Problem {
	return &operatorv1.Problem{
		Line: uint32(max(p.Line, 0)), Path: strings.ToValidUTF8(p.Path, "\uFFFD"),
		Message: strings.ToValidUTF8(p.Message, "\uFFFD"), Warning: p.Warning,
	}
}
