// Package deploy implements pyservectl deploy and service replace: it replaces a service's members
// without failing a request, and withdraws new members that package judge finds worse. Package
// catalog stores the members and delivers them to the nodes.
package deploy

import (
	"context"
	"sync"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/control/assertion"
	"github.com/pyserve/pyserve/control/discovery/catalog"
	"github.com/pyserve/pyserve/control/traffic"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// maxReason is the maximum length of the reason for a withdrawal, in bytes.
const maxReason = 500

// Deploys runs deploys on the leader. It is safe for concurrent use.
type Deploys struct {
	*catalog.Catalog
	Ledger *traffic.Ledger
	// Maintenance returns the routes that are closed.
	Maintenance func() []*fleetv1.Maintenance
	// Assertions returns a run of the active assertions of a service's owner.
	Assertions func(service string) (*assertion.Run, error)
	// Purge removes cached responses from every node.
	Purge func(
		ctx context.Context, m *operatorv1.PurgeRequest, routePrefix, author string,
	) (*operatorv1.PurgeResponse, error)
}

// Run finishes interrupted deploys until ctx is done.
func (s *Deploys) Run(ctx context.Context) {
	var finishing sync.WaitGroup
	defer finishing.Wait()
	for ctx.Err() == nil {
		changed := s.Store.Changed()
		var retry <-chan time.Time
		for list := range s.Lists {
			if !s.Store.IsLeader() || !catalog.NeedsLeader(catalog.LatestDeploy(list)) {
				continue
			}
			retry = time.After(time.Second)
			if claimed, _ := s.TryClaim(list.GetKey(), func() bool { return true }); claimed {
				finishing.Go(func() { s.finishClaimed(ctx, list.GetKey()) })
			}
		}

		select {
		case <-changed:
		case <-retry:
		case <-ctx.Done():
		}
	}
}

func (s *Deploys) finishClaimed(ctx context.Context, key string) {
	defer s.Release(key)
	if err := s.finishInterrupted(key); err != nil {
		s.Logger.Warn("cannot finish an interrupted deploy; retrying",
			"service", catalog.ServiceName(key), "error", err)
		_ = backoff.Sleep(ctx, time.Second)
	}
}

// unaudited returns the context for an intermediate write, which must not carry the call's audit entry.
func unaudited() context.Context { return context.Background() }
