package apply

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/assertion"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Test runs the assertions of a config, which the nodes stage, or of the owner's active config if the
// document is empty. It changes nothing. The outcome is a dry run if all hold. It returns
// [assertion.ErrNoNode] if none could run.
func (r *Rollouts) Test(
	ctx context.Context, document Document, o *operatorv1.ApplyOptions, emit func(*operatorv1.ApplyEvent),
) (*operatorv1.ApplyResult, error) {
	op := &operation{Rollouts: r, team: document.Team, emit: emit, test: true,
		options: &operatorv1.ApplyOptions{
			DryRun: true, AllowRemovals: true, Timeout: o.GetTimeout(),
			Strategy: operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_ALL,
		}}
	if len(document.Data) > 0 {
		return op.apply(ctx, document)
	}

	active, err := r.revisions.decode(r.store.Active())
	if err != nil {
		return nil, err
	}
	return op.testLive(ctx, active.resources, active.state)
}

// testLive completes a test of configs whose bundle the nodes serve.
func (op *operation) testLive(
	ctx context.Context, joined *model.Resources, state teams.State,
) (*operatorv1.ApplyResult, error) {
	if err := op.presence.AwaitNodes(ctx); err != nil {
		return nil, err
	}
	run, err := op.newRun(op.team, joined, state)
	if err != nil {
		return nil, err
	}
	return op.finishTest(ctx, run)
}

func (op *operation) finishTest(ctx context.Context, run *assertion.Run) (*operatorv1.ApplyResult, error) {
	results, err := op.runAssertions(ctx, run)
	if err != nil {
		return nil, err
	}

	if failed := slices.DeleteFunc(results, func(r assertion.Result) bool {
		return r.Failure == ""
	}); len(failed) > 0 {
		return op.refused(visible.Count(len(failed), "assertion") + " failed"), nil
	}
	return op.result(operatorv1.ApplyOutcome_APPLY_OUTCOME_DRY_RUN, ""), nil
}

// Assertions returns a run of an owner's active assertions on the nodes that serve them. The owner of
// a name whose prefix is no team is the cluster.
func (r *Rollouts) Assertions(name string) (*assertion.Run, error) {
	active, err := r.revisions.decode(r.store.Active())
	if err != nil {
		return nil, err
	}
	return r.newRun(r.revisions.teams.Owner(name), active.resources, active.state)
}

// newRun returns a run of an owner's assertions on the nodes that serve the active revision.
func (r *Rollouts) newRun(team string, joined *model.Resources, state teams.State) (*assertion.Run, error) {
	all, err := r.revisions.teams.List()
	if err != nil {
		return nil, err
	}

	run := &assertion.Run{
		Send: r.fleet.SendCommand, Team: team,
		Config: joined, Assertions: state.Resources(team).Assertions, Secrets: joined.Secrets,
	}
	if team != "" { // see secretsOf
		run.Secrets = state.Resources(team).Secrets
	}
	for _, t := range all {
		run.Teams = append(run.Teams, t.Name)
	}

	// Near the end of a rollout in waves, every node may serve the next revision.
	nodes := slices.DeleteFunc(r.fleet.Nodes(), func(n fleet.Node) bool {
		return !n.Connected || n.Applied == nil
	})
	lags := func(n fleet.Node) bool {
		active := r.store.Active()
		return active == nil || !bytes.Equal(n.Applied.GetDigest(), active.Release.GetDigest())
	}
	if current := slices.DeleteFunc(slices.Clone(nodes), lags); len(current) > 0 {
		nodes = current
	}
	for _, n := range nodes {
		run.Nodes = append(run.Nodes, n.Name)
	}
	return run, nil
}

// runAssertions runs the assertions, if there are any, and emits their results.
func (op *operation) runAssertions(ctx context.Context, run *assertion.Run) ([]assertion.Result, error) {
	if len(run.Assertions) == 0 {
		return nil, nil
	}
	if op.options.GetDryRun() {
		audit.Require(ctx, "%s of %s", visible.Count(len(run.Assertions), "assertion"), op.describeTested(run))
	}

	op.emit(&operatorv1.ApplyEvent{Event: &operatorv1.ApplyEvent_Testing{Testing: uint32(len(run.Assertions))}})
	results, err := run.Do(ctx)
	if err != nil {
		return nil, err
	}

	m := &operatorv1.AssertionResults{}
	for _, r := range results {
		m.Results = append(m.Results, r.Message())
	}
	op.emit(&operatorv1.ApplyEvent{Event: &operatorv1.ApplyEvent_Assertions{Assertions: m}})
	return results, nil
}

func (op *operation) describeTested(run *assertion.Run) string {
	if run.Prepared == nil {
		return "the active config"
	}
	return fmt.Sprintf("a staged config, digest %x", run.Prepared)
}

// checkAssertions runs the assertions of a proposal that the named nodes have prepared. It returns a
// result if the operation ends with that.
func (op *operation) checkAssertions(
	ctx context.Context, p *proposal, prepared []string,
) (*operatorv1.ApplyResult, error) {
	run, err := op.newRun(op.team, p.resources, p.state)
	if err != nil {
		return nil, err
	}
	run.Nodes, run.Prepared = prepared, p.target.Release.GetDigest()
	switch {
	case op.test:
		return op.finishTest(ctx, run)
	case p.rollback || len(run.Assertions) == 0:
		return nil, nil
	case op.options.GetNoBackendContact():
		op.warn("the assertions were not run, because of --untrusted or the role planner")
		return nil, nil
	}

	active, err := op.revisions.decode(op.store.Active())
	if err == nil { // emitChanges has reported any error
		run.Active, run.ActiveAssertions = active.resources, active.state.Resources(op.team).Assertions
	}
	results, err := op.runAssertions(ctx, run)
	if errors.Is(err, assertion.ErrNoNode) {
		op.warn("the assertions were not run: " + err.Error())
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("nothing was changed: %w", err)
	}

	failed, unreachable := 0, true
	for _, r := range results {
		if r.Failure == "" {
			continue
		}
		excuse := op.excuse(r, p.resources, run.Active)
		op.emitProblems(config.Problem{
			Line: int(r.Assertion.GetLine()), Path: r.Message().GetPath(), Message: r.String() + excuse,
			Warning: excuse != "",
		})
		if excuse == "" {
			failed++
			unreachable = unreachable && r.Status >= http.StatusBadGateway &&
				r.Status <= http.StatusGatewayTimeout
		}
	}
	if failed == 0 {
		return nil, nil
	}

	result := op.refused(visible.Count(failed, "assertion") + " failed; if that is intended, use --yes")
	result.PredictedHarm, result.BackendUnreachable = true, unreachable
	return result, nil
}

// excuse returns the end of the message for a failure that does not refuse the change, or "".
func (op *operation) excuse(r assertion.Result, next, active *model.Resources) string {
	switch {
	case op.store.Active() == nil:
		return "; accepted for the first config"
	case r.FailedBefore:
		return "; the active config fails it too"
	case r.Maintenance:
		return "; accepted while the route is in maintenance"
	case op.options.GetAcceptHarm():
		return "; accepted with --yes"
	case op.options.GetDryRun() && active != nil && hasNewSource(r.Route, next, active):
		return "; only an apply gives the nodes the endpoints of a newly discovered backend"
	}
	return ""
}

// hasNewSource reports whether a route of next has a backend from Consul or Kubernetes that active lacks.
func hasNewSource(route string, next, active *model.Resources) bool {
	added := map[string]bool{}
	for _, pool := range next.PoolsOf(next.Routes[route]) {
		for _, b := range pool.GetBackends() {
			if key := model.DiscoveryKey(b); key != "" && b.GetService() == "" {
				added[key] = true
			}
		}
	}
	for _, pool := range active.Pools {
		for _, b := range pool.GetBackends() {
			delete(added, model.DiscoveryKey(b))
		}
	}
	return len(added) > 0
}

// changesAssertions reports whether next, which has the digest of the active revision, needs a revision
// for its owner's assertions.
func (r *Revisions) changesAssertions(next nextRevision) bool {
	old, err := r.Of(next.team).Resources()
	return err == nil &&
		!slices.EqualFunc(old.Assertions, next.state.Resources(next.team).Assertions, model.EqualAssertions)
}
