package apply

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/site"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/sites"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

const (
	announceTimeout = 10 * time.Second
	renewInterval   = 10 * time.Second
	// maxAnnouncements is the maximum number of concurrent site announcements. It is half of a follower's limit
	// on concurrent node commands.
	maxAnnouncements = 32
)

var errSiteMissing = errors.New("site files are no longer stored; reapply the config to upload them")

// refusedForSites returns the result of a rollout whose sites could not be distributed.
func (r *Rollouts) refusedForSites(ctx context.Context, err error) (*operatorv1.ApplyResult, error) {
	if ctx.Err() != nil { // after a leader change, the client retries
		return nil, fmt.Errorf("nothing was changed: %w", context.Cause(ctx))
	}
	result := r.refused(err.Error())
	result.SiteMissing = errors.Is(err, errSiteMissing)
	return result, nil
}

// siteRollout performs the site-related steps of a rollout.
type siteRollout struct {
	manager *sites.Manager
	fleet   *fleet.Fleet
	target  *bundle.Bundle
	all     []site.ID
	added   []site.ID // not in the active revision
}

func newSiteRollout(m *sites.Manager, f *fleet.Fleet, active *store.Snapshot, target *bundle.Bundle) siteRollout {
	s := siteRollout{manager: m, fleet: f, target: target, all: target.Sites()}
	if s.added = s.all; len(s.all) > 0 && active != nil {
		before := slices.Sorted(slices.Values(active.Bundle.Sites()))
		s.added = slices.DeleteFunc(slices.Clone(s.all), func(id site.ID) bool {
			_, found := slices.BinarySearch(before, id)
			return found
		})
	}
	return s
}

// distribute makes the new sites available to nodes and, except in a dry run, replicates them.
func (s siteRollout) distribute(ctx context.Context, dryRun bool) error {
	for _, id := range s.added {
		if err := s.manager.EnsureLocal(ctx, id); err != nil {
			return fmt.Errorf("%w (%w)", errSiteMissing, err)
		}
		if dryRun {
			continue
		}
		if err := s.manager.Replicate(ctx, id); err != nil {
			return err
		}
	}
	return nil
}

// announce makes the prepared nodes serve the new files before any node commits. Otherwise a browser could
// get the new HTML from one node and a 404 for its assets from another. withdraw cancels the announcement.
func (s siteRollout) announce(ctx context.Context, nodes []string) (withdraw func()) {
	if len(s.all) == 0 {
		return func() {}
	}
	digest := s.target.Digest()
	s.send(ctx, nodes, digest[:])
	return func() { s.send(context.WithoutCancel(ctx), nodes, nil) }
}

// RenewSites periodically re-announces a wave rollout's sites until ctx is done, so that nodes serve the files
// of both the old and the new revision for the whole rollout.
func (r *Rollouts) RenewSites(ctx context.Context) {
	ticker := time.NewTicker(renewInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		staged := r.waves.StagedBundle()
		if staged == nil || !r.leadership.IsLeaderOrStandalone() || len(staged.Sites()) == 0 {
			continue
		}
		var nodes []string
		for _, node := range r.fleet.Nodes() {
			if node.Connected {
				nodes = append(nodes, node.Name)
			}
		}
		digest := staged.Digest()
		siteRollout{fleet: r.fleet}.send(ctx, nodes, digest[:])
	}
}

func (s siteRollout) send(ctx context.Context, nodes []string, digest []byte) {
	ctx, cancel := context.WithTimeout(ctx, announceTimeout)
	defer cancel()
	var sending sync.WaitGroup
	slots := make(chan struct{}, maxAnnouncements)
	for _, name := range nodes {
		slots <- struct{}{}
		sending.Go(func() {
			defer func() { <-slots }()
			// Ignore errors; the commit phase reports unresponsive nodes.
			_, _ = s.fleet.SendCommand(ctx, name, &fleetv1.NodeCommand{AnnounceSites: &fleetv1.SiteAnnouncement{Digest: digest}})
		})
	}
	sending.Wait()
}
