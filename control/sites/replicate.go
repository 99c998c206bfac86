package sites

import (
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
	m.lease(id, nil)
	err := m.copy(ctx, id)
	if err != nil {
		m.endLease(id)
	}
	return err
}

// copy fetches a site's missing files from the other control nodes.
func (m *Manager) copy(ctx context.Context, id site.ID) error {
	if m.files.Complete(id) {
		return nil
	}
	select {
	case m.copying <- struct{}{}:
		defer func() { <-m.copying }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	var reasons []string
	for _, server := range m.others() {
		client, err := m.options.Peers.Sites(server.Endpoint)
		if err == nil {
			err = m.files.Pull(id, sitestore.Remote(ctx, client.Copy))
		}
		if err == nil {
			return nil
		}
		reasons = append(reasons, fmt.Sprintf("; from %s: %v", server.Name, err))
	}
	return fmt.Errorf("%w: %s%s", sitestore.ErrNotFound, id.Short(), strings.Join(reasons, ""))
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
			client, err := m.options.Peers.Sites(server.Endpoint)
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

// Run copies the sites of all revisions and collects garbage until ctx is done.
func (m *Manager) Run(ctx context.Context) {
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

func (m *Manager) maintain(ctx context.Context) (err error) {
	required := m.required()
	if len(required) == 0 && !m.files.Used() {
		return nil
	}
	err = m.collect()
	for _, id := range required {
		if copyErr := m.copy(ctx, id); copyErr != nil {
			err = errors.Join(err, copyErr)
		} else {
			m.endLease(id) // the history now keeps it alive
		}
	}
	if len(m.others()) == 0 {
		return err
	}
	for _, id := range m.history.sites() {
		if !m.files.Contains(id) && !m.history.wasEvicted(id) && m.copy(ctx, id) == nil {
			m.signal() // check the limit before copying more
			break
		}
	}
	return err
}
