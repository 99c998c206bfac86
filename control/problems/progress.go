package problems

import (
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config/endpointlist"
	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// This file reports changes in progress: deploys, rollouts in waves and watches.

// Deploy is the latest deploy of a service.
type Deploy struct {
	Service string
	// Phase is one of the constants below, or empty if the deploy has finished.
	Phase string
	// Percent is the new members' share of the requests during the canary.
	Percent  uint32
	Old, New []string // member addresses
	// Ended is when the service switched to the new members or withdrew them, or zero until then.
	Started, Ended time.Time
	IsRollback     bool
	// WithdrawnFor is the reason why the new members were withdrawn, or empty.
	WithdrawnFor string
}

// Phases of a deploy.
const (
	DeployChecking = "checking"
	DeployCanary   = "canary"
	DeployWatching = "watching"
	DeployDraining = "draining"
)

func (d *Deploy) backend() string { return endpointlist.ServicePrefix + d.Service }

func (u *update) checkDeploys() {
	for _, d := range u.Deploys {
		f := &Finding{
			Kind: Deploying, Subject: d.Service, Service: d.Service, Severity: Info, Notice: true,
			Title: "Deploying " + formatNames(d.New) + " to " + d.Service, State: d.Phase,
			Since: timestamppb.New(d.Started),
		}
		switch {
		case d.WithdrawnFor != "" && u.Now.Sub(d.Ended) <= causeWindow:
			f.Title = "The deploy of " + formatNames(d.New) + " to " + d.Service + " was rolled back"
			f.Evidence, f.State = d.WithdrawnFor, ""
			f.Advice = "there is nothing to undo; fix the cause, and deploy again"
		case d.WithdrawnFor != "":
			continue
		case d.Phase == DeployChecking:
			f.Evidence = "waiting for the new members to pass their health checks and assertions"
		case d.Phase == DeployCanary:
			f.Evidence = fmt.Sprintf("the canary gets %d%% of the requests", d.Percent)
		case d.Phase == DeployWatching:
			f.Evidence = "the new members get all requests, and the old ones can still take over"
		case d.Phase == DeployDraining && u.isDraining(d):
			f.Evidence = "the old members are finishing their requests"
		default:
			continue
		}

		if d.WithdrawnFor == "" && len(d.Old) > 0 {
			f.Versions = []*operatorv1.VersionTraffic{u.memberTraffic(d.Old), u.memberTraffic(d.New)}
		}
		u.add(f)
	}
}

// isDraining reports whether a deploy's old members have requests in flight. The phase does not tell, because
// it remains after an interrupted command.
func (u *update) isDraining(d *Deploy) bool {
	isBusy := func(e *operatorv1.EndpointSummary) bool {
		return e.GetInFlight() > 0 && slices.Contains(d.Old, e.GetAddress())
	}
	return slices.ContainsFunc(u.Backends, func(b *operatorv1.BackendSummary) bool {
		return b.GetAddress() == d.backend() && slices.ContainsFunc(b.GetEndpoints(), isBusy)
	})
}

func (u *update) memberTraffic(members []string) *operatorv1.VersionTraffic {
	isMember := func(address string) bool { return slices.Contains(members, address) }
	return &operatorv1.VersionTraffic{Name: formatNames(members), Rates: sumRates(u.Traffic.GetEndpoints(), isMember)}
}

// sumRates adds the selected rates. It returns nil if none is selected.
func sumRates(all map[string]*operatorv1.Rates, selected func(name string) bool) (sum *operatorv1.Rates) {
	for name, r := range all {
		if !selected(name) {
			continue
		}
		if sum == nil {
			sum = &operatorv1.Rates{}
		}
		sum.Requests += r.GetRequests()
		sum.Errors += r.GetErrors()
		sum.Refused += r.GetRefused()
		if r.GetP95Ms() > sum.GetP95Ms() {
			sum.P95Ms = proto.Float32(r.GetP95Ms())
		}
	}
	return sum
}

func (u *update) checkRollout() {
	r := u.Rollout
	f := &Finding{Kind: Rollout, Subject: fmt.Sprint("revision ", r.GetRevision()), Severity: Warning, Notice: true}
	f.Revision = r.GetRevision()
	progress := join(fmt.Sprintf("wave %d of %d, on %d of %d nodes", r.GetWave(), r.GetWaves(), r.GetNew(),
		r.GetNew()+r.GetOld()), r.GetReason())
	switch state := r.RolloutState(); {
	case state == operatorv1.RolloutRunning:
		f.Severity, f.Title, f.Evidence = Info, fmt.Sprintf("Revision %d is rolling out", f.Revision), progress
	case state == operatorv1.RolloutPaused:
		f.Title, f.Evidence = fmt.Sprintf("The rollout of revision %d is paused", f.Revision), progress
		f.Advice, f.Command = "to continue, run", "pyservectl rollout resume"+teamFlag(r.GetTeam())
	case state == operatorv1.RolloutRolledBack && f.Revision > u.Status.GetRevision():
		f.Title, f.Evidence = fmt.Sprintf("Revision %d was rolled back", f.Revision), r.GetReason()
	default:
		return
	}

	if u.rollingOut() && r.GetTeam() == "" { // a node's rates include other owners' traffic
		f.State = r.GetState()
		f.Versions = []*operatorv1.VersionTraffic{u.nodeTraffic(u.Status.GetRevision()), u.nodeTraffic(f.Revision)}
	}
	u.add(f)
}

// nodeTraffic returns the traffic of the nodes that serve a revision.
func (u *update) nodeTraffic(revision uint64) *operatorv1.VersionTraffic {
	serves := map[string]bool{}
	for _, n := range u.Status.GetNodes() {
		serves[n.GetName()] = n.GetRevision() == revision
	}
	return &operatorv1.VersionTraffic{
		Name:  fmt.Sprint("revision ", revision),
		Rates: sumRates(u.Traffic.GetNodes(), func(name string) bool { return serves[name] }),
	}
}

func (u *update) checkWatches() {
	for _, w := range u.Watches {
		u.checkLockouts(w)
		number := w.GetRevision()
		f := &Finding{Kind: Rollout, Subject: fmt.Sprint("revision ", number), Revision: number, Evidence: w.GetReason()}
		switch state := w.RolloutState(); {
		case state == operatorv1.RolloutWatching:
			f.Severity, f.Notice, f.Title = Info, true, fmt.Sprintf("Revision %d is being watched", number)
			f.State, f.Versions = w.GetState(), u.watchedTraffic(w, u.open[keyOf(f)])
		case w.GetUnprovenUntil() != nil:
			f.Severity, f.Notice, f.Title = Info, true, fmt.Sprintf("Revision %d is unproven", number)
			f.Evidence = "it has had too little traffic; a changed route that fails is rolled back until " +
				formatTime(w.GetUnprovenUntil())
		case state == operatorv1.RolloutRolledBack && u.Status.GetRevision() <= number+1:
			f.Severity, f.Notice, f.Title = Warning, true, fmt.Sprintf("Revision %d was rolled back", number)
		case state == operatorv1.RolloutRegressed:
			f.Severity, f.Title = Critical, fmt.Sprintf("Revision %d is worse than before, but was not rolled back", number)
			f.Advice = "apply a fixed config, or keep this one with"
			f.Command = "pyservectl rollout promote" + teamFlag(w.GetTeam())
			if w.GetRoute() != "" {
				f.Routes = []string{w.GetRoute()}
			}
		default:
			continue
		}
		u.add(f)
	}
}

// watchedTraffic returns the traffic of the owner's routes before a watched revision, and now. c is the
// watch's condition, or nil if it is new.
func (u *update) watchedTraffic(w *operatorv1.RolloutStatus, c *condition) []*operatorv1.VersionTraffic {
	isOwn := func(route string) bool { return w.GetTeam() == "" || teams.Owns(w.GetTeam(), route) }
	history := u.history
	if c != nil {
		history = c.before
	}

	before := &operatorv1.VersionTraffic{Name: "before the apply"}
	for _, s := range slices.Backward(history) {
		if s.revision < w.GetRevision() {
			before.Rates = sumRates(s.rates, isOwn)
			break
		}
	}
	now := &operatorv1.VersionTraffic{
		Name: fmt.Sprint("revision ", w.GetRevision()), Rates: sumRates(u.Traffic.GetRoutes(), isOwn),
	}
	return []*operatorv1.VersionTraffic{before, now}
}
