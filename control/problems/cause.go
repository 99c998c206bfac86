package problems

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

const (
	// causeWindow is how long after an apply a new finding can name that revision.
	causeWindow = 2 * time.Minute
	// deployWindow is the same for a deploy. It is longer because a new version often fails only under load.
	deployWindow = 15 * time.Minute
	// withdrawalWindow outlasts the rates that still include the failures of withdrawn members.
	withdrawalWindow = 30 * time.Second
	// maxSuspectRevisions limits the revisions that are decoded for one finding.
	maxSuspectRevisions = 5
)

// configKinds are the kinds of findings that a config can cause.
var configKinds = []string{
	Certificate, RouteDown, RouteFailing, UnmatchedRequests, DiscoveryStale, TrafficDrop, Latency, ClientErrors,
	Endpoint, BackendErrors, LoginFailing,
}

// deployKinds are the kinds of findings that a deploy can cause.
var deployKinds = []string{RouteDown, RouteFailing, Latency, ClientErrors, Endpoint, BackendErrors}

// cause is the revision or the deploy that most likely caused a finding.
type cause struct {
	time     time.Time
	revision *operatorv1.RevisionSummary
	changed  []string // the revision's changes that can cause the finding
	deploy   *Deploy
}

// rollingOut reports whether some nodes serve a revision that is not active yet.
func (u *update) rollingOut() bool {
	return u.Rollout.RolloutState().IsOpen() && u.Rollout.GetWave() > 0
}

// findCauses finds the cause of each new condition, and names the causes of all findings. It runs after the
// rules, because a route's cause depends on the state of its endpoints.
func (u *update) findCauses() {
	maps.DeleteFunc(u.changes, func(_ uint64, c *configChange) bool { return u.Now.Sub(c.compared) > causeWindow })
	u.backendDeploys = map[string]*Deploy{}
	for _, d := range u.Deploys {
		u.backendDeploys[d.backend()] = d
	}

	u.downEndpoints = map[string][]*Finding{}
	for _, f := range u.findings {
		if f.GetKind() != Endpoint {
			continue
		}
		for _, route := range f.GetRoutes() {
			u.downEndpoints[route] = append(u.downEndpoints[route], f)
		}
	}

	for _, f := range u.unexplained {
		found := u.suspectRevision(f)
		if deployed := u.suspectDeploy(f); deployed != nil && (found == nil || deployed.time.After(found.time)) {
			found = deployed
		}
		u.next[keyOf(f)].cause = found
	}
	for _, f := range u.findings {
		u.nameCause(f, u.next[keyOf(f)].cause)
	}
}

// suspectRevision returns the newest recent revision that changed something that can cause a finding, or nil.
func (u *update) suspectRevision(f *Finding) *cause {
	if f.GetKind() == LockedOut { // the watch has established the cause
		at := slices.IndexFunc(u.Revisions, func(r *operatorv1.RevisionSummary) bool {
			return r.GetRevision() == f.GetRevision()
		})
		if at < 0 {
			return nil
		}
		return &cause{revision: u.Revisions[at]}
	}
	if !slices.Contains(configKinds, f.GetKind()) {
		return nil
	}

	for _, c := range u.recentRevisions(f) {
		if u.undoesWatched(c.revision) {
			return nil // undoing it would restore the likely cause
		}
		if c.changed = u.relevantChanges(f, c); len(c.changed) > 0 {
			return c
		}
	}
	return nil
}

// recentRevisions returns the candidates for a finding's cause, newest first. A team's revision is not
// considered for a finding that other teams may see: one about their routes, or about a certificate.
func (u *update) recentRevisions(f *Finding) (recent []*cause) {
	add := func(r *operatorv1.RevisionSummary, applied time.Time) {
		if u.Now.Sub(applied) > causeWindow || r.GetParent() == 0 || len(recent) == maxSuspectRevisions {
			return
		}
		isForeign := func(route string) bool { return !teams.Owns(r.GetTeam(), route) }
		if r.GetTeam() == "" || f.GetKind() != Certificate && !slices.ContainsFunc(f.GetRoutes(), isForeign) {
			recent = append(recent, &cause{time: applied, revision: r})
		}
	}

	if u.rollingOut() {
		add(&operatorv1.RevisionSummary{
			Revision: u.Rollout.GetRevision(), Parent: u.Status.GetRevision(), Team: u.Rollout.GetTeam(),
		}, u.Now)
	}
	for _, r := range u.Revisions {
		if r.GetRevision() == u.rollout {
			add(r, u.rolloutSeen)
		} else {
			add(r, r.GetCreated().AsTime())
		}
	}
	return recent
}

// ownRevisions returns the revisions of a revision's owner, newest first, and its index among them or -1.
func (u *update) ownRevisions(of *operatorv1.RevisionSummary) (own []*operatorv1.RevisionSummary, at int) {
	at = -1
	for _, r := range u.Revisions {
		if r.GetRevision() == of.GetRevision() {
			at = len(own)
		}
		if r.GetTeam() == of.GetTeam() {
			own = append(own, r)
		}
	}
	return own, at
}

// undoesWatched reports whether a revision is the rollback of a watched one.
func (u *update) undoesWatched(r *operatorv1.RevisionSummary) bool {
	own, at := u.ownRevisions(r)
	if at < 0 || at+1 == len(own) {
		return false
	}
	return slices.ContainsFunc(u.Watches, func(w *operatorv1.RolloutStatus) bool {
		state := w.RolloutState()
		return w.GetRevision() == own[at+1].GetRevision() &&
			state != operatorv1.RolloutDone && state != operatorv1.RolloutRegressed
	})
}

// suspectDeploy returns the newest recent deploy whose members are involved in a finding, or nil.
func (u *update) suspectDeploy(f *Finding) (found *cause) {
	if !slices.Contains(deployKinds, f.GetKind()) {
		return nil
	}
	for _, d := range u.deploysOf(f) {
		changed, window := d.Ended, deployWindow
		switch {
		case d.Phase == DeployChecking, d.IsRollback, len(d.Old) == 0:
			continue
		case d.Ended.IsZero():
			changed = u.Now
		case d.WithdrawnFor != "":
			window = withdrawalWindow
		}
		if u.Now.Sub(changed) <= window && u.involves(f, d) && (found == nil || changed.After(found.time)) {
			found = &cause{time: changed, deploy: d}
		}
	}
	return found
}

// involves reports whether a finding is about a deploy's new members, or about requests that they serve.
// A finding about a route must use the deploy's service.
func (u *update) involves(f *Finding, d *Deploy) bool {
	backend := d.backend()
	if f.GetBackend() != "" {
		return f.GetBackend() == backend && (f.GetSubject() == backend || slices.Contains(d.New, f.GetSubject()))
	}

	isDown := slices.ContainsFunc(u.downEndpoints[f.GetSubject()], func(e *Finding) bool { return u.involves(e, d) })
	rates := u.Traffic.GetBackends()[backend]
	switch {
	case f.GetState() == stateRedirected:
		return rates.GetRedirects() > 0
	case f.GetKind() == RouteDown:
		return isDown
	case f.GetKind() == RouteFailing:
		return isDown || rates.GetErrors() > 0
	case f.GetKind() == ClientErrors:
		return rates.GetRefused() > 0
	}
	return true
}

// deploysOf returns the deploys of a finding's backend, or else of the backends of its route.
func (u *update) deploysOf(f *Finding) []*Deploy {
	if u.routeDeploys == nil {
		u.routeDeploys = map[string][]*Deploy{}
		for _, b := range u.Backends {
			if d := u.backendDeploys[b.GetAddress()]; d != nil {
				u.routeDeploys[b.GetRoute()] = append(u.routeDeploys[b.GetRoute()], d)
			}
		}
	}

	if f.GetBackend() == "" {
		return u.routeDeploys[f.GetSubject()]
	}
	if d := u.backendDeploys[f.GetBackend()]; d != nil {
		return []*Deploy{d}
	}
	return nil
}

// nameCause adds a cause, and the command that undoes it, to a finding.
func (u *update) nameCause(f *Finding, c *cause) {
	switch {
	case c == nil:
		return
	case c.deploy != nil:
		f.Service = c.deploy.Service
		f.Change, f.Undo = u.describeDeploy(c.deploy)
		u.markRecovered(f, u.backendDeploys[c.deploy.backend()])
	default:
		f.Revision = c.revision.GetRevision()
		f.Change, f.Undo = u.describeRevision(c)
	}

	f.Message, f.Detail = join(f.GetMessage(), causeText(f)), join(f.GetDetail(), causeText(f))
}

// markRecovered turns a finding about failures into a notice if they have ended with the withdrawal of a deploy.
func (u *update) markRecovered(f *Finding, d *Deploy) {
	what := map[string]string{RouteFailing: "Requests", BackendErrors: "Attempts"}[f.GetKind()]
	if what == "" || f.GetState() == stateRedirected || d == nil || d.WithdrawnFor == "" {
		return
	}

	period := time.Duration(u.recentCounts(f.GetSubject()).seconds) * time.Second
	ratesIncludeDeploy := u.Now.Sub(d.Ended) <= period+2*snapshotInterval // samples lag
	old := countsOf(u.memberTraffic(d.Old).GetRates(), u.Traffic.GetSeconds())
	oldFails := old.errors > 0 && old.errors >= noticeRatio*old.requests // a quiet route has few errors
	if !ratesIncludeDeploy || oldFails {
		return
	}

	f.Severity, f.Notice, f.State = Info, true, StateRecovered
	f.Title = what + " to " + f.GetSubject() + " failed until the deploy was rolled back"
	f.Message = ""
	describe(f)
}

func causeText(f *Finding) string { return strings.TrimSuffix(f.GetChange()+": "+f.GetUndo(), ": ") }

// RemoveUndo prepares a finding that the cluster's config has caused for a team. In a team's context, the
// command would roll back the team's config instead.
func RemoveUndo(f *Finding) {
	if f.GetUndo() == "" {
		return
	}

	old := causeText(f)
	f.Undo = ""
	f.Change = fmt.Sprintf("it began after revision %d of the cluster's config, which a team cannot roll back",
		f.GetRevision())
	f.Message = strings.TrimSuffix(f.GetMessage(), old) + f.GetChange()
	f.Detail = strings.TrimSuffix(f.GetDetail(), old) + f.GetChange()
}

// describeDeploy describes a deploy as a cause. undo is empty unless its members serve and can be replaced.
func (u *update) describeDeploy(d *Deploy) (text, undo string) {
	latest := u.backendDeploys[d.backend()]
	text = "it began after the deploy of " + formatNames(d.New)
	switch {
	case latest == nil || !latest.Started.Equal(d.Started):
		return text + ", and there is a later deploy", ""
	case latest.Ended.IsZero(), latest.WithdrawnFor != "": // the deploy's own finding says so
		return "", ""
	}
	text += "; to return to " + formatNames(d.Old) + ", which must be running"
	return text, "pyservectl deploy " + quote(d.Service) + " --rollback"
}

// describeRevision describes a revision as a cause. undo restores the owner's previous config; it is empty if
// that config is missing or already active, or if a watch or a running rollout refuses the rollback.
func (u *update) describeRevision(c *cause) (text, undo string) {
	text = fmt.Sprint("it began after revision ", c.revision.GetRevision())
	if len(c.changed) > 0 {
		text += ", which changed " + joinFew(c.changed, ", ")
	}
	flag := teamFlag(c.revision.GetTeam())
	if u.rollingOut() && u.Rollout.GetRevision() == c.revision.GetRevision() {
		return text + "; to undo that", "pyservectl rollout abort" + flag
	}

	isRegressed := func(w *operatorv1.RolloutStatus) bool {
		return w.GetRevision() == c.revision.GetRevision() && w.RolloutState() == operatorv1.RolloutRegressed
	}
	if u.rollingOut() || slices.ContainsFunc(u.Watches, isRegressed) {
		return text, ""
	}

	own, at := u.ownRevisions(c.revision)
	if at < 0 || at+1 == len(own) || at > 0 && own[0].GetDigest() == own[at+1].GetDigest() {
		return text, ""
	}
	undo = fmt.Sprintf("pyservectl rollback %d%s", own[at+1].GetRevision(), flag)
	if at > 0 {
		return text + "; to undo that and later revisions", undo
	}
	return text + "; to undo that", undo
}

func teamFlag(team string) string {
	if team == "" {
		return ""
	}
	return " --team " + team
}
