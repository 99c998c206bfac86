package sites

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cluster/sitestore"
	"github.com/pyserve/pyserve/config/site"
	"github.com/pyserve/pyserve/control/store"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

func (m *Manager) others() []store.Server {
	if m.options.Peers == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(m.options.Store.Replica.Servers()),
		func(s store.Server) bool { return s.Name == m.options.Name })
}

// EnsureLocal ensures that this control node has all of a site's files, and leases the site to protect it from
// garbage collection.
func (m *Manager) EnsureLocal(ctx context.Context, id site.ID) error {
	if !id.Valid() {
		return sitestore.ErrNotFound
	}
	m.lease(id, nil, nil)
	err := m.files.Fetch(ctx, id, m.sources(ctx))
	if err != nil && !m.files.Contains(id) {
		m.endLease(id)
	}
	return m.named(err)
}

// Replicate returns once a majority of the control nodes have a site, so that its files are as durable as the
// revision. The remaining control nodes copy the site when they see the revision. This control node must already
// have the site.
func (m *Manager) Replicate(ctx context.Context, id site.ID) error {
	others := m.others()
	needed := (len(others) + 1) / 2
	ctx, cancel := context.WithCancel(ctx)
	var calls sync.WaitGroup
	defer calls.Wait()
	defer cancel()
	results := make(chan error, len(others))
	for _, server := range others {
		calls.Go(func() {
			client, err := m.options.Peers.Sites(server)
			if err == nil {
				_, err = client.Replicate(ctx, &sitev1.ReplicateRequest{Site: string(id)})
			}
			if err != nil {
				err = fmt.Errorf("%s: %s", server.Name, status.Convert(err).Message())
			}
			results <- err
		})
	}
	var reasons []string
	for range others {
		if err := <-results; err != nil {
			reasons = append(reasons, err.Error())
		} else if needed--; needed == 0 {
			break
		}
	}
	if needed > 0 {
		return errors.New("cannot copy the site to a majority of the control nodes: " + strings.Join(reasons, "; "))
	}
	return nil
}

// Delays between rounds of site replication and garbage collection.
const (
	roundInterval = 5 * time.Minute
	retryInterval = 5 * time.Second
)

func (m *Manager) signal() {
	select {
	case m.wake <- struct{}{}:
	default:
	}
}

// Run keeps the required sites complete, copies the sites of earlier revisions and collects garbage until ctx is
// done.
func (m *Manager) Run(ctx context.Context) {
	var repairing sync.WaitGroup
	defer repairing.Wait()
	repairing.Go(func() { m.repair(ctx) })
	timer := time.NewTimer(0)
	defer timer.Stop()
	var active *store.Snapshot
	var staged bool
	logged := ""
	for {
		changed := m.options.Store.Changed()
		if a, s := m.options.Store.Active(), m.options.Staged() != nil; a != active || s != staged {
			active, staged = a, s
			m.signal()
		}
		select {
		case <-changed:
			continue
		case <-m.wake:
		case <-timer.C:
		case <-ctx.Done():
			return
		}
		timer.Reset(roundInterval)
		err := m.maintain(ctx)
		if err == nil || ctx.Err() != nil {
			logged = ""
			continue
		}
		if timer.Reset(retryInterval); err.Error() != logged {
			logged = err.Error()
			m.options.Logger.Warn("cannot update the site storage; retrying", "error", err)
		}
	}
}

// repair has its own goroutine, so that a long copy of an earlier site does not delay it.
func (m *Manager) repair(ctx context.Context) {
	ticker := time.NewTicker(sitestore.RepairInterval)
	defer ticker.Stop()
	for {
		changed := m.options.Store.Changed()
		if required := m.required(); len(required) > 0 {
			if err := m.files.Repair(ctx, required, func() []sitestore.Peer { return m.sources(ctx) }); err != nil {
				m.options.Logger.Warn("files of an active site are missing; retrying", "error", err)
			}
		}
		select {
		case <-changed:
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

func (m *Manager) maintain(ctx context.Context) error {
	required := m.required()
	if len(required) == 0 && !m.files.Used() && len(m.history.sites()) == 0 {
		return nil
	}
	for _, id := range required {
		m.endLease(id) // the history now keeps it alive
	}
	usage, err := m.collect()
	return errors.Join(err, m.copyHistory(ctx, usage))
}

// copyHistory copies the sites of earlier revisions from the other control nodes. usage is the storage in use.
func (m *Manager) copyHistory(ctx context.Context, usage sitestore.Usage) (err error) {
	var pending []site.ID
	for _, s := range m.history.sites() {
		if !m.files.Contains(s.id) && !m.history.wasEvicted(s.id) {
			pending = append(pending, s.id)
		}
	}
	m.backlog.Store(uint32(len(pending)))
	// Leave the link to the required sites, unless they cannot be fetched at present.
	for len(pending) > 0 && slices.ContainsFunc(m.files.Incomplete(m.required()),
		func(s *sitev1.MissingSite) bool { return s.GetError() == "" }) {
		select {
		case <-time.After(sitestore.RepairInterval):
		case <-ctx.Done():
			return nil
		}
	}
	for _, id := range pending {
		switch failure := m.files.Fetch(ctx, id, m.controlSources(ctx)); {
		case errors.Is(failure, sitestore.ErrNotFound), errors.Is(failure, sitestore.ErrDisk):
			m.history.markEvicted(id)
		case failure != nil:
			err = cmp.Or(err, fmt.Errorf("copy site %s of an earlier revision: %w", id.Short(), failure))
			continue
		}
		m.backlog.Add(^uint32(0))
		if list, err := m.files.Manifest(id); err == nil {
			if usage.Add(list); usage.Bytes > m.options.MaxBytes {
				m.signal() // check the limit before copying more
				break
			}
		}
	}
	return err
}

// Report returns the state of this control node's site storage.
func (m *Manager) Report() *sitev1.SiteReport {
	missing := m.files.Incomplete(m.required())
	return &sitev1.SiteReport{
		Missing: missing[:min(len(missing), sitestore.MaxReported)], Backlog: uint32(len(missing)) + m.backlog.Load(),
	}
}

// Reports returns the reports of this control node and its connected followers by name. Followers of earlier
// releases send none.
func (m *Manager) Reports() map[string]*sitev1.SiteReport {
	reports := map[string]*sitev1.SiteReport{m.options.Name: m.Report()}
	for _, f := range m.options.Followers() {
		if server, ok := m.options.Store.Replica.Server(f.ID); ok && f.Sites != nil {
			reports[server.Name] = f.Sites
		}
	}
	return reports
}

// HasCompleteCopy reports whether a running control node is known to have all site files.
func (m *Manager) HasCompleteCopy() bool {
	for _, report := range m.Reports() {
		if report.GetBacklog() == 0 {
			return true
		}
	}
	return false
}
