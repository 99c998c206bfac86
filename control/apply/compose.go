package apply

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// emptyConfig stands in for the cluster's config if a team applies its config before an admin has applied one
// for the cluster.
const emptyConfig = "server: {}\n"

// join validates an owner's new config and merges it with the other owners' active configs. The resources are
// nil if any problem is an error. files resolves the config's file names.
func (r *Revisions) join(own *teams.Config, files config.Files) (teams.State, *model.Resources, config.Problems, error) {
	active, state := r.store.Active(), teams.State{}
	if active != nil && (own.Team != "" || teams.IsJoined(active.Document)) {
		decoded, err := r.decode(active)
		if err != nil {
			return nil, nil, nil, err
		}
		state = decoded.state
	}
	problems, err := r.check(own)
	if err != nil || teams.FirstError(problems) != nil {
		return nil, nil, locate(problems, own, files), err
	}
	next := *own
	next.Parent = r.activeNumber()
	if state = state.With(&next); state[""] == nil {
		resources, _ := config.Parse([]byte(emptyConfig), nil, config.AllowEmpty)
		state = state.With(&teams.Config{Document: []byte(emptyConfig), Resources: resources})
	}
	// The defaults are stored as soon as a team exists, because its first apply cannot supply their files.
	// Assertions are stored in the same format, which always includes the defaults.
	hasAssertions := len(state[""].Resources.Assertions) > 0
	if cluster := *state[""]; cluster.DefaultAccess == nil && (r.teams.Any() || hasAssertions) {
		clusterFiles := files
		if own.Team != "" {
			clusterFiles = r.filesOf(Document{})
		}
		cluster.DefaultAccess, err = config.DefaultAccess(cluster.Document, clusterFiles)
		if err != nil && (state.HasTeams() || hasAssertions) {
			message := fmt.Sprintf("cannot read the access control settings inherited by teams (%v): "+
				"an admin must apply the cluster's config with its files", err)
			return nil, nil, config.Problems{{Line: 1, Message: message}}, nil
		}
		state = state.With(&cluster)
	}
	joined, more := state.Join(own.Team)
	return state, joined, locate(append(problems, more...), own, files), nil
}

// check returns a config's team-related problems.
func (r *Revisions) check(own *teams.Config) ([]teams.Problem, error) {
	if own.Team == "" {
		return r.checkCluster(own.Resources)
	}
	if note := r.RestrictionNote(); note != "" {
		return []teams.Problem{{Message: "an admin must fix the cluster's config first: " + note}}, nil
	}
	t, err := r.teams.Get(own.Team)
	if err != nil {
		return nil, err
	}
	return teams.Check(own, t.Grant, r.checker.cluster(nil)), nil
}

// locate annotates each problem with the position of its route in the owner's config file, own.Document. It
// returns at most syntax.MaxProblems problems, sorted by line.
func locate(problems []teams.Problem, own *teams.Config, files config.Files) (out config.Problems) {
	if len(problems) == 0 {
		return nil
	}
	positions := config.RoutePositions(own.Document, files)
	for _, p := range problems {
		at, found := positions[strings.TrimPrefix(p.Route, teams.Qualify(own.Team, ""))]
		if at.Message, at.Warning = p.Message, p.Warning; !found || own.Resources.Routes[p.Route] == nil {
			at.Line, at.Path, at.Message = 1, "", p.String()
		}
		out = append(out, at)
	}
	if len(out) > syntax.MaxProblems && out.HasErrors() {
		out = slices.DeleteFunc(out, func(p config.Problem) bool { return p.Warning })
	}
	slices.SortStableFunc(out, func(a, b config.Problem) int { return a.Line - b.Line })
	return out[:min(len(out), syntax.MaxProblems)]
}

// compose builds the next revision by replacing one owner's config with own. If the config is rejected, it
// returns a non-nil ApplyResult with the reason. The caller must hold the rollout lock.
func (op *operation) compose(own *teams.Config, files config.Files) (nextRevision, *operatorv1.ApplyResult, error) {
	state, joined, problems, err := op.revisions.join(own, files)
	op.emitProblems(problems...)
	switch {
	case err != nil:
		return nextRevision{}, nil, err
	case joined == nil:
		return nextRevision{}, op.refused("the config has errors"), nil
	}
	next, err := encodeRevision(own.Team, state, joined)
	if len(next.document) > store.MaxDocumentBytes {
		return next, op.refused(fmt.Sprintf("the combined team configs would exceed %d MiB", store.MaxDocumentBytes>>20)), nil
	}
	return next, nil, err
}

// composeFrom is like compose, but takes the owner's config from an earlier revision. If edited is
// non-nil, it stands in for that config.
func (op *operation) composeFrom(
	old *store.Snapshot, edited *teams.Config,
) (nextRevision, *operatorv1.ApplyResult, error) {
	own, err := op.revisions.Of(op.team).config(old)
	switch {
	case err != nil:
		return nextRevision{}, nil, err
	case own == nil:
		return nextRevision{}, op.refused(fmt.Sprintf("team %s has no config in revision %d", op.team, old.Number)), nil
	}
	own = cmp.Or(edited, own)
	return op.compose(own, withStored(nil, func() map[string][]byte { return storedFiles(own) }))
}

func encodeRevision(team string, state teams.State, joined *model.Resources) (next nextRevision, err error) {
	next = nextRevision{team: team, state: state, resources: joined}
	if next.bundle, err = bundle.Encode(joined); err == nil {
		next.document, err = state.Document(joined)
	}
	if err != nil {
		return nextRevision{}, fmt.Errorf("encode config: %w", err)
	}
	return next, nil
}

// changesUnserved reports whether next, which has the same digest as the active revision, changes anything
// outside the bundle, such as a route that a team has overridden.
func (r *Revisions) changesUnserved(next nextRevision, files config.Files) bool {
	old, err := r.Of(next.team).config(r.store.Active())
	own := next.state[next.team]
	if err != nil || old == nil {
		return next.state.HasTeams()
	}
	if next.team == "" && changesDefaults(old, own, files) {
		return true
	}
	if !next.state.HasTeams() {
		return false
	}
	if !old.Resources.Secrets.Cover(own.Resources.Secrets) {
		return true
	}
	return len(diff.Resources(old.Resources, own.Resources)) > 0
}

// changesDefaults reports whether a cluster config changes the access control that teams inherit, even future teams,
// or supplies its files for the first time.
func changesDefaults(old, next *teams.Config, files config.Files) bool {
	before, after := old.DefaultAccess, next.DefaultAccess
	if before == nil {
		if after != nil && len(after.Files) > 0 {
			return true
		}
		before, _ = config.DefaultAccess(old.Document, files) // nil if next no longer has these files
	}
	if after == nil {
		after, _ = config.DefaultAccess(next.Document, files)
	}
	return after != nil && (before == nil || !proto.Equal(before.Route, after.Route))
}

// unchangedSince reports whether the owner's config is unchanged since a revision. It returns false if the
// cluster has no teams.
func (o Owner) unchangedSince(revision uint64) bool {
	active := o.revisions.store.Active()
	if active == nil || revision > active.Number || o.team == "" && !teams.IsJoined(active.Document) {
		return false
	}
	c, err := o.config(active)
	return err == nil && (c == nil || c.Parent < revision)
}

// acquire takes the rollout lock. A team waits for other owners' wave rollouts, because it cannot abort them.
func (op *operation) acquire(ctx context.Context) (during context.Context, release func(), err error) {
	mustWait := func() bool {
		running := op.waves.Running()
		return op.team != "" && op.waves.BusyReason() != "" && (running == nil || running.GetRevision().GetTeam() != op.team)
	}
	for {
		if during, release, err = op.lock.AcquireFor(ctx, op.options.GetDryRun()); err != nil || !mustWait() {
			return during, release, err
		}
		release()
		number := op.waves.Latest().GetRevision().GetRelease().GetRevision()
		op.emit(&operatorv1.ApplyEvent{Event: &operatorv1.ApplyEvent_WaitingFor{WaitingFor: number}})
		for changed := op.store.Changed(); mustWait() && op.leadership.IsLeaderOrStandalone(); changed = op.store.Changed() {
			select {
			case <-changed:
			case <-time.After(followInterval):
			case <-op.fleet.Closed():
				return ctx, nil, fmt.Errorf("nothing was changed: %w", store.ErrClosed)
			case <-ctx.Done():
				return ctx, nil, fmt.Errorf("stopped waiting for the rollout of revision %d: %w", number, context.Cause(ctx))
			}
		}
	}
}

// firstReserved returns the first route name in r that creating the named team would reserve for that team, or
// "" if there is none.
func firstReserved(team string, r *model.Resources) string {
	for _, name := range slices.Sorted(maps.Keys(r.Routes)) {
		if teams.Owns(team, name) {
			return name
		}
	}
	return ""
}
