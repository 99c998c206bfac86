package deploy

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config/endpointlist"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/discovery/catalog"
	"github.com/pyserve/pyserve/control/problems"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// Values of Deploy.kind.
const (
	kindDeploy   = "deploy"
	kindRollback = "rollback"
	kindReplace  = "replace"
)

func (s *Deploys) newRecord(ch catalog.Change, kind, author string) *storev1.Deploy {
	return &storev1.Deploy{Members: ch.Addresses, Kind: kind, Author: author, Started: timestamppb.New(s.Now())}
}

// History returns the finished deploys of a service, or of all services if it is empty, newest first.
func (s *Deploys) History(service string) (all []*operatorv1.DeploySummary) {
	for list := range s.Lists {
		key := list.GetKey()
		for _, d := range list.GetDeploys() {
			if !catalog.IsRunning(d) && (service == "" || service == catalog.ServiceName(key)) {
				all = append(all, summarizeDeploy(catalog.ServiceName(key), d))
			}
		}
	}
	if service == "" { // one service's order must not depend on the leaders' clocks
		slices.SortFunc(all, func(a, b *operatorv1.DeploySummary) int {
			return b.GetEnded().AsTime().Compare(a.GetEnded().AsTime())
		})
	}
	return all
}

// Latest returns the latest deploy of each service, which may be running, sorted by service.
func (s *Deploys) Latest() (all []*problems.Deploy) {
	for list := range s.Lists {
		r := catalog.LatestDeploy(list)
		if r == nil {
			continue
		}
		d := &problems.Deploy{
			Service: catalog.ServiceName(list.GetKey()), Phase: phaseOf(r), Percent: r.GetCanaryPercent(),
			Old: list.GetPrevious(), New: r.GetMembers(), Started: r.GetStarted().AsTime(),
			IsRollback: r.GetKind() == kindRollback, WithdrawnFor: r.GetReason(),
		}
		if !catalog.IsRunning(r) {
			d.Ended = r.GetEnded().AsTime()
		}
		if catalog.IsRunning(r) || r.GetRolledBack() {
			d.Old = nil
			for _, e := range catalog.EndpointsOf(list.GetMembers()) {
				if e.State == model.EndpointActive && !slices.Contains(d.New, e.Address) {
					d.Old = append(d.Old, e.Address)
				}
			}
		}
		all = append(all, d)
	}
	slices.SortFunc(all, func(a, b *problems.Deploy) int { return strings.Compare(a.Service, b.Service) })
	return all
}

func phaseOf(r *storev1.Deploy) string {
	switch r.GetPhase() {
	case storev1.Deploy_PHASE_CHECKING:
		return problems.DeployChecking
	case storev1.Deploy_PHASE_WATCHING:
		if r.GetCanaryPercent() < 100 {
			return problems.DeployCanary
		}
		return problems.DeployWatching
	case storev1.Deploy_PHASE_PURGING, storev1.Deploy_PHASE_DRAINING:
		return problems.DeployDraining
	}
	return ""
}

// Previous returns the members to which a rollback returns a service, ignoring deploys before since. If the last
// rollback was interrupted, it returns that rollback's members, so that repeating the command does not undo it. It
// may return [ErrNotReplaced].
func (s *Deploys) Previous(service string, since time.Time) ([]string, error) {
	list := s.List(endpointlist.ServicePrefix + service)
	members := list.GetPrevious()
	for _, r := range slices.Backward(list.GetDeploys()) {
		switch {
		case r.GetRolledBack() || catalog.IsRunning(r):
		case r.GetStarted().AsTime().Before(since):
			members = nil
		case r.GetKind() == kindRollback && r.GetPhase() != storev1.Deploy_PHASE_UNSPECIFIED:
			members = r.GetMembers()
		default:
			members = list.GetPrevious()
		}
	}
	if err := s.checkWithdrawn(list, members, since); err != nil {
		return nil, err
	}
	if len(members) == 0 {
		return nil, fmt.Errorf("service %.200q has no previous members: %w", service, ErrNotReplaced)
	}
	return members, nil
}

// alreadyUndone is how long after a withdrawal a rollback probably means the withdrawn deploy.
const alreadyUndone = 15 * time.Minute

// checkWithdrawn returns an error if a rollback to the members would repeat or undo a withdrawal.
func (s *Deploys) checkWithdrawn(list *storev1.MemberList, members []string, since time.Time) error {
	service := catalog.ServiceName(list.GetKey())
	for _, r := range list.GetDeploys() {
		if catalog.IsRunning(r) || r.GetRolledBack() && r.GetKind() == kindRollback {
			continue
		}
		if !r.GetRolledBack() || r.GetStarted().AsTime().Before(since) {
			return nil
		}

		withdrawn, command := catalog.Abbreviate(r.GetMembers()),
			"pyservectl deploy "+service+" "+strings.Join(members, " ")
		switch {
		case len(members) == 0:
			command = "there are no earlier members"
		case slices.ContainsFunc(members, catalog.Change{Addresses: r.GetMembers()}.Has):
			return fmt.Errorf("the deploy of %s is already undone, and the previous members have those addresses; "+
				"to deploy them anyway: %s: %w", withdrawn, command, ErrNotReplaced)
		default:
			command = "to go further back: " + command
		}
		if s.Now().Sub(r.GetEnded().AsTime()) < alreadyUndone {
			return fmt.Errorf("the deploy of %s is already undone, so keep the serving members running; %s: %w",
				withdrawn, command, ErrNotReplaced)
		}
	}
	return nil
}

func summarizeDeploy(service string, r *storev1.Deploy) *operatorv1.DeploySummary {
	return &operatorv1.DeploySummary{
		Service: service, Members: r.GetMembers(), RolledBack: r.GetRolledBack(), Reason: r.GetReason(),
		Kind:   r.GetKind(),
		Author: r.GetAuthor(), Message: r.GetMessage(), Started: r.GetStarted(), Ended: r.GetEnded(),
	}
}

// ChangedRoutes returns the routes whose services have had other members in a deploy since a time.
func (s *Deploys) ChangedRoutes(since time.Time) (routes []string) {
	for list := range s.Lists {
		r := catalog.LatestDeploy(list)
		if r.GetPhase() == storev1.Deploy_PHASE_WATCHING || r.GetEnded().AsTime().After(since) {
			d := deployment{Deploys: s, Change: catalog.Change{Key: list.GetKey()}}
			names, _ := d.routes() // status reports an unreadable revision
			routes = append(routes, names...)
		}
	}
	return routes
}
