// Package sites stores the files of uploaded sites on a control node. The files are not in the Raft log: a
// revision holds only site IDs, and control nodes copy the files from each other and from nodes. The package also enforces
// the storage limit and adds sites to backups.
package sites

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pyserve/pyserve/cluster/sitestore"
	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/site"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

// DefaultMaxBytes is the default storage limit.
const DefaultMaxBytes = 10 << 30

// leaseTime is the retention period for an uploaded site that no revision uses.
const leaseTime = 15 * time.Minute

var (
	// ErrFull means that a site exceeds the storage limit.
	ErrFull = errors.New("site storage is full")
	// ErrInvalid means that a client sent a malformed manifest.
	ErrInvalid = errors.New("invalid upload")
)

// Peers connects to other control nodes.
type Peers interface {
	Sites(server store.Server) (sitev1.SitesClient, error)
}

// Options configure a [Manager].
type Options struct {
	// Name is the control node's name. Dir is the site store's directory.
	Name, Dir string
	// MaxBytes is the storage limit. Zero means DefaultMaxBytes.
	MaxBytes int64
	Store    *store.Store
	// Staged returns the bundle of the running wave rollout, or nil.
	Staged func() *bundle.Bundle
	// Peers is nil if there are no other control nodes.
	Peers Peers
	// Nodes returns the gossip addresses of the running nodes by name, and NodeTLS the config for dialing them.
	Nodes   func() map[string]string
	NodeTLS func() (*tls.Config, error)
	// Followers returns the connected followers.
	Followers func() []fleet.Follower
	Logger    *slog.Logger
	Now       func() time.Time
}

// Manager is a control node's site storage. It is safe for concurrent use.
type Manager struct {
	options Options
	files   *sitestore.Store
	wake    chan struct{} // capacity 1; see Run
	history history
	backlog atomic.Uint32 // sites of earlier revisions that are left to copy

	mu        sync.Mutex // guards the fields below
	leases    map[site.ID]lease
	headroom  int64                        // bytes that may be uploaded before the limit is checked again
	owned     map[string]map[site.Sum]bool // cache of the files in each team's sites
	described map[*site.Manifest]site.ID   // see Claim
}

// An Uploader is the account that an upload is charged to.
type Uploader struct {
	// Team is empty for the cluster.
	Team string
	// Planner is set if the caller cannot apply the upload.
	Planner bool
}

// A lease protects a site that no revision uses yet.
type lease struct {
	by       *Uploader      // nil for a copy or a restored site
	manifest *site.Manifest // nil unless the site is being received
	until    time.Time
}

// New returns a Manager. The caller must call Run.
func New(o Options) *Manager {
	o.MaxBytes = cmp.Or(o.MaxBytes, DefaultMaxBytes)
	return &Manager{
		options: o, files: sitestore.New(o.Dir), wake: make(chan struct{}, 1), owned: map[string]map[site.Sum]bool{},
		history: history{store: o.Store, evicted: map[site.ID]bool{}},
		leases:  map[site.ID]lease{}, described: map[*site.Manifest]site.ID{},
	}
}

// MaxBytes returns the storage limit.
func (m *Manager) MaxBytes() int64 { return m.options.MaxBytes }

// lease starts or renews a lease. If by is nil, the lease keeps its uploader.
func (m *Manager) lease(id site.ID, by *Uploader, arriving *site.Manifest) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if old := m.leases[id].by; by == nil || by.Planner && old != nil {
		by = old
	}
	m.leases[id] = lease{by, arriving, m.options.Now().Add(leaseTime)}
}

func (m *Manager) endLease(id site.ID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.leases, id)
}

// Upload stores a client's site. It calls ask with the files that the client must send, then reads their
// contents from content.
func (m *Manager) Upload(by Uploader, manifest []byte, ask func(site.Selection) error, content io.Reader) error {
	list, err := decodeFor(by.Team, manifest)
	if err != nil {
		return err
	}
	return m.receive(list, &by, content, func() (site.Selection, error) {
		missing := m.missingFor(list)
		return missing, ask(missing)
	})
}

// Import stores a local directory as a cluster-owned site.
func (m *Manager) Import(d *site.Dir) error {
	m.lease(d.Manifest.ID(), nil, nil)
	return m.files.Import(d)
}

func decodeFor(team string, manifest []byte) (*site.Manifest, error) {
	list, err := site.Decode(manifest)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	list.Owner = team
	return list, nil
}

// missingFor returns the files that a manifest's owner must upload. A team must upload every file that is not
// in one of its own sites; otherwise, knowing a hash would let it publish or probe for another team's file.
func (m *Manager) missingFor(list *site.Manifest) site.Selection {
	if list.Owner == "" {
		return m.files.Missing(list)
	}
	m.mu.Lock()
	own := m.ownedBy(list.Owner)
	foreign := map[site.Sum]bool{}
	for _, f := range list.Files {
		foreign[f.Sum] = !own[f.Sum]
	}
	m.mu.Unlock()
	return list.Select(func(f site.File) bool { return foreign[f.Sum] || !m.files.Has(f) })
}

// ownedBy returns the files of a team's sites. The caller holds mu.
func (m *Manager) ownedBy(team string) map[site.Sum]bool {
	if m.owned[team] == nil {
		m.owned[team] = map[site.Sum]bool{}
		ids, _ := m.files.Sites() // on error, request every file
		for _, id := range ids {
			if m.files.Owner(id) != team {
				continue
			}
			if stored, err := m.files.Manifest(id); err == nil {
				m.addOwned(stored)
			}
		}
	}
	return m.owned[team]
}

// addOwned adds a stored site to the cache of its owner's files, if there is one. The caller holds mu.
func (m *Manager) addOwned(list *site.Manifest) {
	if own := m.owned[list.Owner]; own != nil {
		for _, f := range list.Files {
			own[f.Sum] = true
		}
	}
}

// receive stores a site. sent returns the files included in content. The storage limit applies unless by is nil.
func (m *Manager) receive(
	list *site.Manifest, by *Uploader, content io.Reader, sent func() (site.Selection, error),
) (err error) {
	id := list.ID()
	defer m.files.Hold(list)()
	stored := m.files.Contains(id)
	m.lease(id, by, list)
	defer func() {
		if err != nil && !stored {
			m.endLease(id)
		} else {
			m.lease(id, by, nil)
		}
	}()
	if !stored && by != nil {
		if err := m.makeRoom(*by, list); err != nil {
			return err
		}
	}
	files, err := sent()
	if err != nil {
		return err
	}
	switch err = m.files.Receive(list, files, content); {
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		m.signal()
		return fmt.Errorf("%w on control node %s: %w", ErrFull, m.options.Name, err)
	case err != nil:
		return m.named(err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.addOwned(list)
	return nil
}

// named adds this control node's name to an error of its disk.
func (m *Manager) named(err error) error {
	if errors.Is(err, sitestore.ErrDisk) {
		return fmt.Errorf("control node %s: %w", m.options.Name, err)
	}
	return err
}

// Claim scopes the site IDs in a config's files to a team, so that the team can reference only its own uploads.
// If an entry in files holds a manifest instead of an ID, [Manager.Manifest] returns that manifest until release
// is called.
func (m *Manager) Claim(team string, files map[string][]byte) (release func(), err error) {
	sent := map[*site.Manifest]site.ID{}
	for name, data := range files {
		if _, ok := config.SiteDir(name); !ok {
			continue
		}
		id := site.ID(data)
		if !id.Valid() { // diff sends the manifest, because it uploads nothing
			list, err := decodeFor("", data)
			if err != nil {
				return nil, err
			}
			id = list.ID()
			sent[list] = id.OwnedBy(team)
		}
		files[name] = []byte(id.OwnedBy(team))
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for list, id := range sent {
		m.described[list] = id
	}
	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		for list := range sent {
			delete(m.described, list)
		}
	}, nil
}

// Manifest returns a site's manifest, or nil if this control node does not have it.
func (m *Manager) Manifest(id site.ID) *site.Manifest {
	if list, err := m.files.Manifest(id); err == nil {
		return list
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for list, described := range m.described {
		if described == id {
			return list
		}
	}
	return nil
}

// ServeNode sends files to a node. It first fetches the files that this control node lacks. If it cannot store
// them, it relays the request to another source.
func (m *Manager) ServeNode(ctx context.Context, request *sitev1.FetchRequest, stream sitev1.Sites_FetchServer) error {
	return sitestore.Serve(func(to io.Writer, id site.ID, files site.Selection) error {
		if m.has(id, files) {
			return m.files.Send(to, id, files)
		}
		err := m.EnsureLocal(ctx, id)
		if !errors.Is(err, sitestore.ErrDisk) {
			if err != nil && !m.files.Contains(id) {
				return err
			}
			return m.files.Send(to, id, files)
		}
		w := &usedWriter{Writer: to}
		for _, from := range m.sources(ctx) {
			if failure := from.Send(w, id, files); failure == nil || w.used {
				return failure
			}
		}
		return err
	}, request, stream)
}

// has reports whether this control node has a site's manifest and the selected files.
func (m *Manager) has(id site.ID, files site.Selection) bool {
	list, err := m.files.Manifest(id)
	return err == nil && !slices.ContainsFunc(slices.Collect(list.Selected(files)),
		func(f site.File) bool { return !m.files.Has(f) })
}

// usedWriter records whether it was written to.
type usedWriter struct {
	io.Writer
	used bool
}

func (w *usedWriter) Write(p []byte) (int, error) {
	w.used = true
	return w.Writer.Write(p)
}

// ServeControl sends files to another control node. It serves only files that are on the local disk.
func (m *Manager) ServeControl(request *sitev1.FetchRequest, stream sitev1.Sites_FetchServer) error {
	return sitestore.Serve(m.files.Send, request, stream)
}
