package apply

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Teams creates, updates and deletes teams. Each change holds the rollout lock, so that a team's active
// routes are always within its grant.
type Teams struct {
	teams.Registry
	rollouts *Rollouts
	journal  *journal.Journal
	now      func() time.Time
	revoke   func(ctx context.Context, team string) error
	holders  []TeamHolder
}

// TeamHolder is a component that stores team-owned objects outside the revisions.
type TeamHolder interface {
	// RemoveTeam removes a team's objects.
	RemoveTeam(ctx context.Context, name string) error
}

// NewTeams returns a Teams. revoke revokes a team's contexts.
func NewTeams(o Options, r *Rollouts, revoke func(ctx context.Context, team string) error, holders ...TeamHolder) *Teams {
	return &Teams{Registry: r.revisions.teams, rollouts: r, journal: o.Journal, now: o.Now, revoke: revoke, holders: holders}
}

// Cluster returns the cluster's own addresses, which no team may contact.
func (t *Teams) Cluster() *teams.Cluster { return t.rollouts.revisions.checker.cluster(nil) }

// Summaries returns the teams, sorted by name.
func (t *Teams) Summaries() ([]*operatorv1.TeamSummary, error) {
	all, err := t.List()
	if err != nil {
		return nil, err
	}
	rows := make([]*operatorv1.TeamSummary, 0, len(all))
	for _, team := range all {
		resources, err := t.rollouts.revisions.Of(team.Name).Resources()
		if err != nil {
			return nil, err
		}
		rows = append(rows, &operatorv1.TeamSummary{
			Name: team.Name, Routes: uint32(len(resources.Routes)), Created: timestamppb.New(team.Created),
			Grant: &operatorv1.Grant{Hosts: team.Hosts, Paths: team.Paths, Backends: team.Backends, Allow: team.Allow},
		})
	}
	return rows, nil
}

// lock takes the rollout lock. It fails during a wave rollout, whose revision was checked against the current teams.
func (t *Teams) lock(ctx context.Context) (release func(), err error) {
	if release, err = t.rollouts.lock.Acquire(ctx); err != nil {
		return nil, err
	}
	if reason := t.rollouts.waves.BusyReason(); reason != "" {
		release()
		return nil, fmt.Errorf("%s; %w", reason, teams.ErrRefused)
	}
	return release, nil
}

// Create adds a team without routes.
func (t *Teams) Create(ctx context.Context, author, name string, g teams.Grant) error {
	if err := teams.CheckName(name); err != nil {
		return fmt.Errorf("%w: %w", store.ErrInvalid, err)
	}
	release, err := t.lock(ctx)
	if err != nil {
		return err
	}
	defer release()
	if _, err := t.Get(name); err == nil {
		return fmt.Errorf("team %s already exists: use pyservectl team update; %w", name, teams.ErrRefused)
	}
	active, err := t.rollouts.revisions.Resources(t.Store.Active())
	if err != nil {
		return err
	}
	if route := firstReserved(name, active); route != "" {
		return fmt.Errorf("route name %q would be reserved for the team: rename the route first; %w",
			route, teams.ErrRefused)
	}
	_, next := t.Store.Next()
	if next, err = t.Store.SkipRolledBack(next); err != nil {
		return err
	}
	team := teams.Team{Name: name, Grant: g, CreatedAfter: next - 1}
	if err := t.admit(ctx, &team); err != nil {
		return err
	}
	if err := t.removeObjects(audit.WithoutNote(ctx), name); err != nil { // a restore may have removed a team of this name
		return err
	}
	team.Created = t.now()
	return t.put(ctx, journal.TeamCreated, author, team)
}

// Update changes a team's grant. It returns [teams.ErrRefused] if the team's objects would exceed the new grant.
func (t *Teams) Update(ctx context.Context, author, name string, change func(*teams.Grant)) error {
	release, err := t.lock(ctx)
	if err != nil {
		return err
	}
	defer release()
	team, err := t.Get(name)
	if err != nil {
		return err
	}
	change(&team.Grant)
	if err := t.admit(ctx, &team); err != nil {
		return err
	}
	decoded, err := t.rollouts.revisions.decode(t.Store.Active())
	if err != nil {
		return err
	}
	problems := t.rollouts.revisions.checker.violations([]teams.Team{team}, decoded.state, t.Cluster())
	if err := teams.FirstError(problems); err != nil {
		return fmt.Errorf("%w; change the team's config or services first; %w", err, teams.ErrRefused)
	}
	return t.put(ctx, journal.TeamUpdated, author, team)
}

// admit normalizes a team's grant, and checks it against the other teams.
func (t *Teams) admit(ctx context.Context, team *teams.Team) (err error) {
	if team.Grant, err = team.Normalize(); err != nil {
		return fmt.Errorf("%w: %w", store.ErrInvalid, err)
	}
	audit.Describe(ctx, "team %s, %s", team.Name, describeGrant(team.Grant))
	return t.Admit(*team)
}

func (t *Teams) put(ctx context.Context, event journal.Kind, author string, team teams.Team) error {
	if err := t.Put(ctx, team); err != nil {
		return err
	}
	t.journal.AddFor(team.Name, event, team.Name, fmt.Sprintf("by %s: %s", author, describeGrant(team.Grant)))
	return nil
}

func describeGrant(g teams.Grant) string {
	parts := []string{
		"hosts " + strings.Join(g.Hosts, ","), "paths " + strings.Join(g.Paths, ","),
		"backends " + strings.Join(g.Backends, ","), "allow " + strings.Join(g.Allow, ","),
	}
	return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return strings.HasSuffix(part, " ") }), ", ")
}

// Delete removes a team's routes in a new revision, then its other objects, then the team. It returns the
// number of routes removed, and is safe to retry.
func (t *Teams) Delete(ctx context.Context, author, name string) (routes int, err error) {
	release, err := t.lock(ctx)
	if err != nil {
		return 0, err
	}
	defer release()
	if _, err := t.Get(name); err != nil {
		return 0, err
	}
	step := audit.WithoutNote(ctx)
	if routes, err = t.removeRoutes(step, author, name); err != nil {
		return 0, err
	}
	if err := t.Reset(step, name); err != nil {
		return 0, err
	}
	if err := t.Remove(ctx, name); err != nil {
		return 0, err
	}
	t.journal.AddFor(name, journal.TeamDeleted, name, "by "+author)
	return routes, nil
}

// Reset revokes a team's contexts and removes its objects, except its routes. The caller must hold the rollout lock.
func (t *Teams) Reset(ctx context.Context, name string) error {
	if err := t.revoke(ctx, name); err != nil {
		return err
	}
	return t.removeObjects(ctx, name)
}

func (t *Teams) removeObjects(ctx context.Context, name string) error {
	for _, h := range t.holders {
		if err := h.RemoveTeam(ctx, name); err != nil {
			return err
		}
	}
	return nil
}

func (t *Teams) removeRoutes(ctx context.Context, author, name string) (int, error) {
	decoded, err := t.rollouts.revisions.decode(t.Store.Active())
	if err != nil || decoded.state[name] == nil {
		return 0, err
	}
	state := decoded.state.Without(name)
	joined, problems := state.Join(name)
	if joined == nil {
		return 0, teams.FirstError(problems)
	}
	next, err := encodeRevision(name, state, joined)
	if err != nil {
		return 0, err
	}
	next.message = "delete team " + name
	op := &operation{
		Rollouts: t.rollouts, author: author, team: name, emit: func(*operatorv1.ApplyEvent) {},
		options: &operatorv1.ApplyOptions{Strategy: operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_ALL, AllowRemovals: true},
	}
	result, err := op.rollOut(ctx, next)
	if result.GetOutcome() == operatorv1.ApplyOutcome_APPLY_OUTCOME_REFUSED {
		return 0, fmt.Errorf("cannot remove the team's routes: %s; %w", result.GetReason(), teams.ErrRefused)
	}
	return len(decoded.state[name].Resources.Routes), err
}
