package problems

import (
	"fmt"
	"slices"
	"time"

	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// causeWindow is how long after an apply a new finding names that revision.
const causeWindow = 2 * time.Minute

// configKinds are the kinds of findings that a config can cause.
var configKinds = []string{
	Certificate, RouteDown, RouteFailing, UnmatchedRequests, DiscoveryStale, TrafficDrop, Latency, ClientErrors,
	Endpoint, BackendErrors, LoginFailing,
}

// rollingOut reports whether some nodes serve a revision that is not active yet.
func (u *update) rollingOut() bool {
	return u.Rollout.RolloutState().IsOpen() && u.Rollout.GetWave() > 0
}

// cause returns the revision that most likely caused a new finding, or nil. A team's revision is not considered
// for a finding that other teams may see: one about their routes, or about a certificate.
func (u *update) cause(f *Finding) *operatorv1.RevisionSummary {
	if !slices.Contains(configKinds, f.GetKind()) {
		return nil
	}
	concerns := func(team string) bool {
		return team == "" || f.GetKind() != Certificate &&
			!slices.ContainsFunc(f.GetRoutes(), func(route string) bool { return !teams.Owns(team, route) })
	}
	if u.rollingOut() && concerns(u.Rollout.GetTeam()) {
		return &operatorv1.RevisionSummary{Revision: u.Rollout.GetRevision(), Team: u.Rollout.GetTeam()}
	}
	for i, r := range u.Revisions {
		applied := r.GetCreated().AsTime()
		if r.GetRevision() == u.rollout {
			applied = u.rolloutSeen
		}
		if u.Now.Sub(applied) <= causeWindow && concerns(r.GetTeam()) {
			if u.undoesWatched(r, u.Revisions[i+1:]) {
				return nil // undoing it would restore the likely cause
			}
			return r
		}
	}
	return nil
}

// undoesWatched reports whether a revision is the rollback of a watched one. older lists the earlier revisions.
func (u *update) undoesWatched(r *operatorv1.RevisionSummary, older []*operatorv1.RevisionSummary) bool {
	at := slices.IndexFunc(older, func(old *operatorv1.RevisionSummary) bool { return old.GetTeam() == r.GetTeam() })
	return at >= 0 && slices.ContainsFunc(u.Watches, func(w *operatorv1.RolloutStatus) bool {
		state := w.RolloutState()
		return w.GetRevision() == older[at].GetRevision() && state != operatorv1.RolloutDone && state != operatorv1.RolloutRegressed
	})
}

// nameCause adds a revision, and the command that undoes it, to a finding.
func (u *update) nameCause(f *Finding, cause *operatorv1.RevisionSummary) {
	if cause == nil {
		return
	}
	text := fmt.Sprintf("it began after revision %d", cause.GetRevision())
	command, later := u.undo(cause)
	switch {
	case command == "":
	case later:
		text += "; to undo that and later revisions: " + command
	default:
		text += "; to undo that: " + command
	}
	f.Revision, f.Undo = cause.GetRevision(), command
	f.Message, f.Detail = join(f.GetMessage(), text), join(f.GetDetail(), text)
}

// undo returns the command that restores the owner's config from before a revision, or "" if there is no such
// config or it is already active. later is set if the command also undoes later revisions.
func (u *update) undo(cause *operatorv1.RevisionSummary) (command string, later bool) {
	flag := ""
	if cause.GetTeam() != "" {
		flag = " --team " + cause.GetTeam()
	}
	if u.rollingOut() && u.Rollout.GetRevision() == cause.GetRevision() {
		return "pyservectl rollout abort" + flag, false
	}
	own := slices.DeleteFunc(slices.Clone(u.Revisions), func(r *operatorv1.RevisionSummary) bool {
		return r.GetTeam() != cause.GetTeam()
	})
	at := slices.IndexFunc(own, func(r *operatorv1.RevisionSummary) bool { return r.GetRevision() == cause.GetRevision() })
	if at < 0 || at+1 == len(own) || at > 0 && own[0].GetDigest() == own[at+1].GetDigest() {
		return "", false
	}
	return fmt.Sprintf("pyservectl rollback %d%s", own[at+1].GetRevision(), flag), at > 0
}
