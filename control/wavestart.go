package control

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/control/access/audit"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// errInWaves means that the revision of a call is rolled out in waves. The call then follows the rollout, without the lock.
var errInWaves = errors.New("the revision is rolled out in waves")

// wavesFor returns the settings with which next is rolled out, or nil if all nodes receive it at once. Waves are used if the active or the next
// configuration asks for them, so that a file without server.rollout cannot skip them. The active settings take precedence.
func (r *Rollouts) wavesFor(ctx context.Context, next nextRevision, o *operatorv1.ApplyOptions) (*resourcev1.Rollout, error) {
	active := r.store.Active()
	if active == nil || next.rollback || o.GetDryRun() || o.GetStrategy() == operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_ALL {
		return nil, nil
	}
	current, err := r.revisions.resources(active)
	if err != nil && !errors.Is(err, config.ErrNewerVersion) {
		return nil, err
	}
	settings := config.DefaultRollout()
	known := []*resourcev1.Rollout{next.resources.Rollout}
	if current != nil {
		known = append(known, current.Rollout)
	}
	for _, found := range known {
		if found != nil && (found.GetStrategy() == config.RolloutWaves || settings.GetStrategy() != config.RolloutWaves) {
			settings = found
		}
	}
	if settings.GetStrategy() != config.RolloutWaves && o.GetStrategy() != operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_WAVES {
		return nil, nil
	}
	if err := r.presence.awaitNodes(ctx); err != nil {
		return nil, fmt.Errorf("nothing was changed: %w", err)
	}
	connected := 0
	for _, n := range r.fleet.Nodes() {
		if n.Connected {
			connected++
		}
	}
	if connected < 2 {
		return nil, nil // there is no other node to compare with
	}
	return settings, nil
}

// start stores a revision that all nodes have prepared, as a rollout in waves. The caller holds the rollout lock.
func (w *Waves) start(ctx context.Context, target *fleet.Target, next nextRevision, settings *resourcev1.Rollout, skip []string) error {
	w.changing.Lock()
	defer w.changing.Unlock()
	w.fleet.Withdraw(target)
	stored := context.WithoutCancel(ctx)
	if err := w.rollouts.secrets.keep(stored, next.resources.ControlSecrets); err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	if err := w.rollouts.outOfService.checkWaves(next.resources); err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	if _, err := w.rollouts.outOfService.closeSuccessors(stored, next.resources); err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	if err := w.store.ArchiveRollout(audit.WithoutNote(stored)); err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	parent := w.store.Active().Number
	staged, err := w.store.Stage(audit.WithoutNote(stored), store.Proposal{Parent: parent, Bundle: next.bundle, Document: next.document})
	if err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	r := &storev1.Rollout{
		Revision: &storev1.Revision{Release: target.Release, Parent: parent, Author: next.author, Message: next.message, Created: timestamppb.New(w.now())},
		Staged:   staged, RequestId: next.request[:], Settings: settings, State: storev1.RolloutState_ROLLOUT_STATE_RUNNING, Skip: skip,
	}
	if err := w.store.PutRollout(stored, r, w.latest()); err != nil {
		return fmt.Errorf("begin the rollout in waves (pyservectl rollout status shows whether it has begun): %w", err)
	}
	w.waiting.Store("measuring the baseline")
	w.logger.Info("began a rollout in waves", "revision", target.Release.GetRevision(), "digest", next.bundle.Digest().Short(), "author", next.author)
	return nil
}

// activate makes the revision of a rollout the active one.
func (r *Rollouts) activate(ctx context.Context, m *storev1.Rollout, target *fleet.Target, document []byte) error {
	request, err := store.ParseRequestID(m.GetRequestId())
	if err != nil {
		return err
	}
	resources, err := r.revisions.resources(&store.Snapshot{Revision: store.Revision{Number: target.Release.GetRevision()}, Bundle: target.Bundle, Document: document})
	if err != nil {
		return err
	}
	next := nextRevision{
		resources: resources, bundle: target.Bundle, document: document, author: m.GetRevision().GetAuthor(), message: m.GetRevision().GetMessage(), request: request,
	}
	if conflict, err := r.commitToStore(ctx, target, next); conflict || err != nil {
		return errors.Join(err, ctx.Err())
	}
	r.activated(ctx, target, resources)
	return nil
}

// busy returns why no other revision can be applied now; empty: one can.
func (w *Waves) busy() string {
	r := w.latest()
	if r == nil || w.settled(r) {
		return ""
	}
	number := r.GetRevision().GetRelease().GetRevision()
	if !isOpen(r) || w.superseded(r) {
		return fmt.Sprintf("the rollout of revision %d is ending; try again in a moment", number)
	}
	return fmt.Sprintf("revision %d is being rolled out in waves: wait (pyservectl rollout status), or end that with pyservectl rollout abort or promote", number)
}

// isRequest reports whether a request with this id began the latest rollout.
func (w *Waves) isRequest(id store.RequestID) bool {
	return id != store.RequestID{} && string(w.latest().GetRequestId()) == string(id[:])
}

// followInterval is how often follow reports a rollout whose nodes have changed.
const followInterval = time.Second

// follow emits the progress of the latest rollout until it has ended, and returns its result.
func (w *Waves) follow(ctx context.Context, o *operatorv1.ApplyOptions, emit func(*operatorv1.ApplyEvent)) (*operatorv1.ApplyResult, error) {
	began := w.latest()
	signature := began.GetRevision().GetRelease().GetSignature()
	ticker := time.NewTicker(followInterval)
	defer ticker.Stop()
	var last *operatorv1.RolloutStatus
	for {
		changed := w.store.Changed()
		now := w.latest()
		if string(now.GetRevision().GetRelease().GetSignature()) != string(signature) {
			return w.rollouts.refused("the rollout has ended, and another one has begun: see pyservectl events"), nil
		}
		if status := w.Status(); !proto.Equal(status, last) {
			emit(&operatorv1.ApplyEvent{Event: &operatorv1.ApplyEvent_Rollout{Rollout: status}})
			last = status
		}
		switch {
		case now.GetState() == storev1.RolloutState_ROLLOUT_STATE_DONE:
			return w.rollouts.awaitActive(ctx, began.GetRevision().GetRelease().GetRevision(), o, emit)
		case !isOpen(now):
			return w.rollouts.refused(now.GetReason()), nil
		case o.GetDetach(), o.GetStrategy() == operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_UNSPECIFIED: // an older client would not wait for long enough
			return w.rollouts.result(operatorv1.ApplyOutcome_APPLY_OUTCOME_DETACHED, ""), nil
		case !w.leadership.directsNodes():
			return nil, w.leadership.notLeading()
		}
		select {
		case <-changed:
		case <-ticker.C:
		case <-w.fleet.Closed():
			return nil, fleet.ErrClosed
		case <-ctx.Done():
			return nil, fmt.Errorf("revision %d is still being rolled out in waves: %w", began.GetRevision().GetRelease().GetRevision(), context.Cause(ctx))
		}
	}
}

// awaitActive waits until the connected nodes serve a revision that a rollout in waves has activated.
func (r *Rollouts) awaitActive(ctx context.Context, number uint64, o *operatorv1.ApplyOptions, emit func(*operatorv1.ApplyEvent)) (*operatorv1.ApplyResult, error) {
	release, err := r.lock.acquire(ctx)
	if err != nil {
		return nil, fmt.Errorf("revision %d is active and nodes follow: %w", number, err)
	}
	defer release()
	return r.resume(ctx, number, o, emit)
}
