package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/cluster/sitestore"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/site"
	"github.com/pyserve/pyserve/node/agent/peer"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

// collectInterval is the interval between garbage collections of the site store. A collection also runs after
// each new revision.
const collectInterval = 5 * time.Minute

// siteKeeper populates and garbage-collects the node's site store.
type siteKeeper struct {
	store *sitestore.Store // nil if the node has none
	// wanted holds the sites of the last bundle fetched, which may not be prepared yet.
	wanted  atomic.Pointer[[]site.ID]
	collect chan struct{} // capacity 1
}

func (k *siteKeeper) requestCollection() {
	select {
	case k.collect <- struct{}{}:
	default:
	}
}

// fetch downloads the missing files of a bundle's sites.
func (k *siteKeeper) fetch(ctx context.Context, ids []site.ID, from sitestore.Sender) error {
	if k.store == nil {
		return nil // the error is reported when the bundle is compiled
	}
	k.wanted.Store(&ids)
	for _, id := range ids {
		if err := k.store.Pull(id, from); err != nil {
			if ctx.Err() == nil { // an interrupted transfer is kept for the next attempt
				k.requestCollection()
			}
			return fmt.Errorf("cannot fetch site %s: %w", id.Short(), withDiskHint(err))
		}
	}
	k.requestCollection()
	return nil
}

// collectSites periodically deletes the files of unused sites until ctx is done.
func (a *Agent) collectSites(ctx context.Context) {
	ticker := time.NewTicker(collectInterval)
	defer ticker.Stop()
	for {
		select {
		case <-a.sites.collect:
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		if !a.sites.store.Used() || a.isReplaced() {
			continue
		}
		if err := a.sites.store.Collect(a.sitesInUse); err != nil {
			a.options.Logger.Warn("cannot delete the files of unused sites", "error", err)
		}
	}
}

// sitesInUse returns the active sites, the most recently fetched sites, and the sites that the node would serve
// after a restart or a crash loop.
func (a *Agent) sitesInUse() []site.ID {
	a.mu.Lock()
	defer a.mu.Unlock()
	ids := a.options.Node.SitesInUse()
	if wanted := a.sites.wanted.Load(); wanted != nil {
		ids = append(ids, *wanted...)
	}
	_, _, _, _ = a.disk.directory.Load(func(_ *fleetv1.Release, b *bundle.Bundle) error {
		ids = append(ids, b.Sites()...)
		return errors.New("continue with the previous bundle")
	})
	return ids
}

// download is a transfer of sites from the control node. It has its own goroutine, so that the session can
// still report its status and receive an Abort.
type download struct {
	nonce  uint64 // the offer's nonce, or 0 for a repair
	cancel context.CancelFunc
	done   chan struct{}
	then   func() error // the session's next step; set before done is closed
}

// finished returns a channel that is closed when d ends. d may be nil.
func (d *download) finished() <-chan struct{} {
	if d == nil {
		return nil
	}
	return d.done
}

// startDownload fetches sites in the background. When the download ends, the session's goroutine passes the
// result to the then callback.
func (s *session) startDownload(nonce uint64, ids []site.ID, then func(error) error) {
	s.stopDownload()
	ctx, cancel := context.WithCancel(s.stream.Context())
	d := &download{nonce: nonce, cancel: cancel, done: make(chan struct{})}
	s.download = d
	s.group.Go(func() {
		defer close(d.done)
		defer cancel()
		err := s.agent.sites.fetch(ctx, ids, sitestore.Remote(ctx, sitev1.NewSitesClient(s.conn).Fetch))
		d.then = func() error { return then(err) }
	})
}

func (s *session) stopDownload() {
	if s.download != nil {
		s.download.cancel()
		s.download = nil
	}
}

// repairSites refetches the files of active sites that are missing from disk.
func (s *session) repairSites() {
	a := s.agent
	if a.appliedBundle == nil || s.download != nil {
		return
	}
	if ids := a.appliedBundle.Sites(); len(ids) > 0 {
		s.startDownload(0, ids, func(err error) error {
			if err != nil {
				a.options.Logger.Error("files of an active site are missing", "error", err)
			}
			return nil
		})
	}
}

// fetchSitesFromPeer downloads the missing site files of a peer's bundle.
func (a *Agent) fetchSitesFromPeer(ctx context.Context, fetched *peer.Fetched, nodes []peer.Node) error {
	ids := fetched.Bundle.Sites()
	if len(ids) == 0 {
		return nil
	}
	from := nodes[slices.IndexFunc(nodes, func(n peer.Node) bool { return n.Name == fetched.From })]
	return peer.WithSites(ctx, a.PeerIdentity(), from, a.options.Now, func(sender sitestore.Sender) error {
		return a.sites.fetch(ctx, ids, sender)
	})
}
