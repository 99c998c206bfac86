package deploy

import (
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config/endpointlist"
	"github.com/pyserve/pyserve/control/discovery/catalog"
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
	if len(members) == 0 {
		return nil, fmt.Errorf("service %.200q has no previous members: %w", service, ErrNotReplaced)
	}
	return members, nil
}

func summarizeDeploy(service string, r *storev1.Deploy) *operatorv1.DeploySummary {
	return &operatorv1.DeploySummary{
		Service: service, Members: r.GetMembers(), RolledBack: r.GetRolledBack(), Reason: r.GetReason(), Kind: r.GetKind(),
		Author: r.GetAuthor(), Message: r.GetMessage(), Started: r.GetStarted(), Ended: r.GetEnded(),
	}
}
