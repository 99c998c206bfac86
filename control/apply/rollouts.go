package apply

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/apply/waves"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
	"github.com/pyserve/pyserve/control/traffic"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Rollouts applies configs to the cluster, one at a time and in two phases: every connected node prepares the
// new revision, then it is stored and the nodes commit it.
//
// Its methods call emit with progress events on the caller's goroutine. A rejected change is reported as a
// result, not an error, and has no effect. An error means that the call could not complete; its message
// states whether the revision was stored.
type Rollouts struct {
	// Watches must be run by the caller.
	Watches *Watches

	store      *store.Store
	fleet      *fleet.Fleet
	ca         *identity.CA
	leadership *replication.Leadership
	presence   *nodes.Presence
	revisions  *Revisions
	epochs     *Epochs
	activator  *Activator
	lock       *replication.Lock
	progress   *applyProgress
	waves      *waves.Runner
	ledger     *traffic.Ledger
	logger     *slog.Logger

	outOfService     *OutOfService
	prepareEndpoints func(context.Context, *model.Resources, bool) (warnings []string,
		refusal string, err error)
	movedToLocalCA      func(*model.Resources) []string
	prepareCertificates func(context.Context, *model.Resources, string, bool) (warnings []string, err error)
}

// NewRollouts returns a Rollouts.
func NewRollouts(o Options, a *Activator, w *waves.Runner) *Rollouts {
	r := &Rollouts{
		store: o.Store, fleet: o.Fleet, ca: o.CA, leadership: o.Leadership, presence: o.Presence, lock: o.Lock,
		revisions: a.revisions, epochs: a.epochs, outOfService: a.outOfService, activator: a, waves: w,
		progress: &applyProgress{now: o.Now}, logger: o.Logger, prepareEndpoints: o.PrepareEndpoints, ledger: o.Ledger,
		prepareCertificates: o.PrepareCertificates, movedToLocalCA: o.MovedToLocalCA,
	}
	r.Watches = &Watches{rollouts: r, options: o, stepping: make(chan struct{}, 1), running: map[string]*runningWatch{}}
	return r
}

// Progress returns the progress of the running or last apply or rollback, or nil if there has been none under
// this leader.
func (r *Rollouts) Progress() *operatorv1.ApplyProgress { return r.progress.get() }

// An operation is one apply or rollback call. It is used only on the caller's goroutine.
type operation struct {
	*Rollouts
	author   string
	team     string // owner of the config; empty for the cluster's config
	options  *operatorv1.ApplyOptions
	request  store.RequestID // zero if the call has no request ID
	watched  uint64          // the revision whose watch the call has started, or zero
	restores uint64          // the target of an automatic rollback, or zero
	test     bool            // a dry run that ends with the assertions
	emit     func(*operatorv1.ApplyEvent)
}

func (op *operation) emitProblems(problems ...config.Problem) {
	for _, p := range problems {
		op.emit(&operatorv1.ApplyEvent{Event: &operatorv1.ApplyEvent_Problem{Problem: problemMessage(p)}})
	}
}

func (op *operation) warn(message string) {
	op.emitProblems(config.Problem{Warning: true, Message: message})
}

// nextRevision is the content of the next revision.
type nextRevision struct {
	resources       *model.Resources
	bundle          *bundle.Bundle
	document        []byte
	author, message string
	rollback        bool
	restores        uint64          // see [store.Revision]
	request         store.RequestID // zero if the call has no request ID
	team            string          // owner of the changed config
	state           teams.State     // the configs merged into resources
}

// Apply rolls a config out to every connected node, all at once or in waves, and waits for its watch.
func (r *Rollouts) Apply(
	ctx context.Context, author string, document Document, o *operatorv1.ApplyOptions,
	emit func(*operatorv1.ApplyEvent),
) (*operatorv1.ApplyResult, error) {
	op := &operation{Rollouts: r, author: author, team: document.Team, options: o, emit: emit}
	result, err := op.apply(ctx, document)
	if errors.Is(err, errInWaves) {
		result, err = op.followWaves(ctx)
	}
	// Older clients send no strategy, and would time out.
	if result.GetOutcome() == operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED && !o.GetDetach() &&
		o.GetStrategy() != operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_UNSPECIFIED {
		return op.followWatch(ctx, result)
	}
	return result, err
}

// apply implements Apply. It returns errInWaves after starting a wave rollout.
func (op *operation) apply(ctx context.Context, document Document) (*operatorv1.ApplyResult, error) {
	own, reason := op.parse(document)
	if reason != "" {
		return op.refused(reason), nil
	}
	ctx, release, err := op.acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	if result, err := op.checkRequest(ctx); result != nil || err != nil {
		return result, err
	}
	if reason := op.waves.BusyReason(); reason != "" {
		return op.refused(reason), nil
	}
	next, result, err := op.compose(own, op.revisions.filesOf(document))
	if result != nil || err != nil {
		return result, err
	}
	if active := op.store.Active(); active != nil {
		if op.test && active.Bundle.Digest() == next.bundle.Digest() {
			return op.testLive(ctx, next.resources, next.state)
		}
		if op.revisions.isUnchanged(active, next, document) {
			return op.keepActive(ctx, next)
		}
		next.bundle = next.bundle.ShareBodies(active.Bundle) // saves memory: the fleet keeps recent bundles for deltas
	}
	if reason := op.versionRefusal(next); reason != "" {
		return op.refused(reason), nil
	}
	next.message = op.options.GetMessage()
	return op.rollOut(ctx, next)
}

// parse parses a config file and emits its problems. reason is non-empty if the config is rejected.
func (op *operation) parse(document Document) (own *teams.Config, reason string) {
	var tolerate []config.Tolerance
	if op.options.GetAllowEmpty() {
		tolerate = append(tolerate, config.AllowEmpty)
	}
	own, problems := op.revisions.parse(document, tolerate...)
	op.emitProblems(problems...)
	if own == nil {
		return nil, "the config has errors"
	}
	return own, op.guardRefusal(own.Resources)
}

// isUnchanged reports whether next needs no new revision. An active revision that lacks the access restrictions
// specified in its config is always replaced, even if the digest is unchanged.
func (r *Revisions) isUnchanged(active *store.Snapshot, next nextRevision, document Document) bool {
	return active.Bundle.Digest() == next.bundle.Digest() && !r.addsSecrets(next.resources) &&
		!r.changesRemovalLimit(next.resources) && r.RestrictionNote() == "" &&
		!r.changesUnserved(next, r.filesOf(document)) && !r.changesAssertions(next)
}

// keepActive completes an apply that needs no new revision.
func (op *operation) keepActive(ctx context.Context, next nextRevision) (*operatorv1.ApplyResult, error) {
	if !op.options.GetDryRun() {
		if err := op.revisions.secrets.keep(ctx, next.resources.ControlSecrets); err != nil {
			return nil, err
		}
	}
	return op.confirmActive(ctx)
}

// versionRefusal returns the reason for rejecting a revision that an older control node cannot handle, or "".
func (op *operation) versionRefusal(next nextRevision) string {
	if reason := op.newOptionRefusal(next.bundle); reason != "" {
		return reason
	}
	old := strings.Join(op.controlsAtV010(), ", ")
	if old == "" {
		return ""
	}
	if options := next.bundle.MissingOptions(nil); options != nil && !op.revisions.activeHasNewerOptions() {
		return fmt.Sprintf("control node %s runs an older version "+
			"and, as leader, could not replace a revision that uses `%s`: upgrade it, or apply without that option",
			old, strings.Join(options, "`, `"))
	}
	if len(next.resources.Secrets) > 0 {
		op.warn(fmt.Sprintf("control node %s runs an older version "+
			"whose explain output exposes file contents to viewers: upgrade it", old))
	}
	return ""
}

// controlsAtV010 returns the names of the connected control nodes that run version 0.1.0, which supports
// neither secrets nor the options added in later versions.
func (r *Rollouts) controlsAtV010() (names []string) {
	for _, f := range r.fleet.Followers() {
		if server, ok := r.store.Replica.Server(f.ID); ok && f.CommandVersion == 0 {
			names = append(names, server.Name)
		}
	}
	return names
}

// checkRequest sets op.request. It returns a result if the call must not create a revision, either because an
// earlier attempt with the same request ID already did, or because a precondition in the options fails.
func (op *operation) checkRequest(ctx context.Context) (_ *operatorv1.ApplyResult, err error) {
	if op.request, err = store.ParseRequestID(op.options.GetRequestId()); err != nil {
		return nil, fmt.Errorf("%w: %w", store.ErrInvalid, err)
	}
	hasID := op.request != (store.RequestID{})
	if number, done := op.store.Result(op.request); done && hasID {
		return op.resume(ctx, number)
	}
	if latest := op.waves.Latest(); hasID && string(latest.GetAbortedBy()) == string(op.request[:]) {
		return op.resume(ctx, latest.GetRevision().GetParent())
	}
	if op.waves.StartedBy(op.request) {
		return nil, errInWaves
	}
	if reason := op.unmetExpectation(); reason != "" {
		return op.refused(reason), nil
	}
	return nil, nil
}

// resume completes a retried call whose first attempt already stored a revision: it waits for the nodes to
// activate that revision.
func (op *operation) resume(ctx context.Context, number uint64) (*operatorv1.ApplyResult, error) {
	if active := op.revisions.activeNumber(); number != active {
		reason := fmt.Sprintf("stored as revision %d, but since superseded by revision %d", number, active)
		return op.result(operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED, reason), nil
	}
	result, err := op.confirmActive(ctx)
	switch {
	case err != nil:
	case op.options.GetDetach():
		result.Outcome = operatorv1.ApplyOutcome_APPLY_OUTCOME_DETACHED
	case result.GetOutcome() == operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED:
		result.Outcome = operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED
	}
	return result, err
}

// unmetExpectation describes the first failed precondition in the options, or returns "".
func (op *operation) unmetExpectation() string {
	for _, name := range op.options.GetSkip() {
		if _, registered := op.store.Node(name); !registered {
			return fmt.Sprintf("cannot skip unknown node %q", name)
		}
	}
	expected, active := op.options.GetExpectRevision(), op.revisions.activeNumber()
	if expected == 0 || expected == active || op.revisions.Of(op.team).unchangedSince(expected) {
		return ""
	}
	return fmt.Sprintf("revision %d is active, not %d as expected", active, expected)
}

func alreadyActive(revision uint64) string {
	return fmt.Sprintf("revision %d is already active", revision)
}

func (r *Rollouts) refused(reason string) *operatorv1.ApplyResult {
	return r.result(operatorv1.ApplyOutcome_APPLY_OUTCOME_REFUSED, reason)
}

// result returns an ApplyResult with the given outcome and reason, and the active revision's number and digest.
func (r *Rollouts) result(outcome operatorv1.ApplyOutcome, reason string) *operatorv1.ApplyResult {
	result := &operatorv1.ApplyResult{Outcome: outcome, Reason: reason}
	if active := r.store.Active(); active != nil {
		result.Revision, result.Digest = active.Number, active.Bundle.Digest().String()
	}
	return result
}

// defaultPhaseTimeout is the per-phase timeout if the request does not set one.
const defaultPhaseTimeout = 60 * time.Second

func (op *operation) phaseTimeout() time.Duration {
	if d := op.options.GetTimeout().AsDuration(); d > 0 {
		return d
	}
	return defaultPhaseTimeout
}
