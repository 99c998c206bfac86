package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/apply/safe"
	"github.com/pyserve/pyserve/control/apply/waves"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// errInWaves signals that a wave rollout has started. The caller then watches its progress without holding
// the lock.
var errInWaves = errors.New("revision is being rolled out in waves")

// strategies lists the strategies, the most cautious last.
var strategies = []string{model.RolloutAll, model.RolloutWaves, model.RolloutSafe}

var requestedStrategies = map[operatorv1.RolloutStrategy]string{
	operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_ALL:   model.RolloutAll,
	operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_WAVES: model.RolloutWaves,
	operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_SAFE:  model.RolloutSafe,
}

// safeMaxWait replaces the default max_wait if a watch follows, since that judges what the waves could not.
const safeMaxWait = 10 * time.Second

// chooseStrategy sets the proposal's change, watch and waves. The more cautious strategy of the active and the new
// config applies, so that omitting server.rollout cannot bypass it. Between equals, the active settings take
// precedence, except for watch.
func (op *operation) chooseStrategy(ctx context.Context, p *proposal) error {
	active := op.store.Active()
	p.rollback = p.rollback || p.restores > 0 // undoing a team's first config applies an empty one
	if active == nil || p.rollback && p.restores == 0 {
		return nil
	}
	current, err := op.revisions.Resources(active)
	if errors.Is(err, model.ErrNewerVersion) { // a downgraded control node must be able to replace the revision
		current = &model.Resources{}
	} else if err != nil {
		return err
	}
	if p.rollback {
		p.change = safe.NewChange(current, p.resources, op.team)
		return nil
	}

	settings := model.DefaultRollout()
	for _, found := range []*resourcev1.Rollout{p.resources.Rollout, current.Rollout} {
		if found != nil && slices.Index(strategies, found.GetStrategy()) >= slices.Index(strategies, settings.GetStrategy()) {
			settings = proto.CloneOf(found)
		}
	}
	strategy := cmp.Or(requestedStrategies[op.options.GetStrategy()], settings.GetStrategy())
	if strategy == model.RolloutSafe {
		settings.Watch = cmp.Or(p.resources.Rollout.GetWatch(), settings.GetWatch())
		p.change, p.watch = safe.NewChange(current, p.resources, op.team), model.WatchOf(settings)
		if p.watch > 0 && settings.GetMaxWait().AsDuration() == model.DefaultMaxWait &&
			settings.GetOnLittleTraffic() == model.OnLittleTrafficContinue {
			settings.MaxWait = durationpb.New(safeMaxWait)
		}
	}
	// Waves have nothing to compare if only the assertions change. To a new restriction, they could only
	// react by removing it.
	if strategy == model.RolloutAll || op.options.GetDryRun() || p.bundle.Digest() == active.Bundle.Digest() ||
		p.change != nil && len(p.change.Reopens()) > 0 {
		return nil
	}
	if err := op.presence.AwaitNodes(ctx); err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	connected := 0
	for _, n := range op.fleet.Nodes() {
		if n.Connected {
			connected++
		}
	}
	if connected > 1 { // otherwise there is no other node to compare with
		p.waves = settings
	}
	return nil
}

// startWaves hands a fully prepared revision to the wave runner. The caller must hold the rollout lock.
func (op *operation) startWaves(ctx context.Context, p *proposal) error {
	target, next := p.target, p.nextRevision
	op.fleet.Withdraw(target)
	ctx = context.WithoutCancel(ctx)
	if err := op.revisions.secrets.keep(ctx, next.resources.ControlSecrets); err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	if err := op.outOfService.checkWaves(next.resources); err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	if _, err := op.outOfService.closeSuccessors(ctx, next.resources); err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	return op.waves.Start(ctx, store.Proposal{
		Release: target.Release, Bundle: next.bundle, Document: next.document,
		Author: next.author, Message: next.message, Request: next.request, Team: next.team,
	}, &storev1.Rollout{
		Settings: p.waves, Skip: op.options.GetSkip(), Accepted: p.accepted,
		RejectsClients: p.change != nil && p.change.RejectsClients(), Watched: p.watch > 0,
	})
}

// followInterval is the interval at which followWaves reports node changes.
const followInterval = time.Second

// followWaves emits the latest rollout's progress until it finishes, and returns its result.
func (op *operation) followWaves(ctx context.Context) (*operatorv1.ApplyResult, error) {
	began := op.waves.Latest()
	op.team = began.GetRevision().GetTeam() // the rollout may have been started by an earlier call
	signature := began.GetRevision().GetRelease().GetSignature()
	request, _ := store.ParseRequestID(began.GetRequestId()) // checkRequest has validated it
	ticker := time.NewTicker(followInterval)
	defer ticker.Stop()
	var last *operatorv1.RolloutStatus
	for {
		changed := op.store.Changed()
		now := op.waves.Latest()
		if string(now.GetRevision().GetRelease().GetSignature()) != string(signature) {
			if number, done := op.store.Result(request); done && request != (store.RequestID{}) { // a waiting team started the next rollout
				return op.awaitActive(ctx, number)
			}
			return op.refused("the rollout has ended, and a new rollout has started: see pyservectl events"), nil
		}
		if status := op.waves.Status(); !proto.Equal(status, last) {
			op.emit(&operatorv1.ApplyEvent{Event: &operatorv1.ApplyEvent_Rollout{Rollout: status}})
			last = status
		}
		switch {
		case now.GetState() == storev1.RolloutState_ROLLOUT_STATE_DONE:
			return op.awaitActive(ctx, began.GetRevision().GetRelease().GetRevision())
		case !waves.IsOpen(now):
			return op.refused(now.GetReason()), nil
		case op.options.GetDetach(), op.options.GetStrategy() == operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_UNSPECIFIED:
			// Older clients send no strategy and would time out waiting for a wave rollout, so detach them too.
			return op.result(operatorv1.ApplyOutcome_APPLY_OUTCOME_DETACHED, ""), nil
		case !op.leadership.IsLeaderOrStandalone():
			return nil, op.leadership.NotLeaderError()
		}
		select {
		case <-changed:
		case <-ticker.C:
		case <-op.fleet.Closed():
			return nil, fleet.ErrClosed
		case <-ctx.Done():
			return nil, fmt.Errorf("revision %d is still being rolled out in waves: %w",
				began.GetRevision().GetRelease().GetRevision(), context.Cause(ctx))
		}
	}
}

// awaitActive waits until the connected nodes serve a revision activated by a wave rollout.
func (op *operation) awaitActive(ctx context.Context, number uint64) (*operatorv1.ApplyResult, error) {
	release, err := op.lock.Acquire(ctx)
	if err != nil {
		return nil, fmt.Errorf("revision %d is active and nodes are updating: %w", number, err)
	}
	defer release()
	if op.waves.Running() != nil { // some nodes already serve the next revision
		return op.result(operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED, ""), nil
	}
	return op.resume(ctx, number)
}
