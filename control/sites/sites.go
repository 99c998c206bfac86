// Package sites stores the files of uploaded sites on a control node. The files are not in the Raft log: a
// revision holds only site IDs, and control nodes copy the files from each other. The package also enforces
// the storage limit and adds sites to backups.
package sites

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"syscall"
	"time"

	"github.com/pyserve/pyserve/cluster/sitestore"
	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/site"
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
	Sites(endpoint string) (sitev1.SitesClient, error)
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
	Peers  Peers
	Logger *slog.Logger
	Now    func() time.Time
}

// Manager is a control node's site storage. It is safe for concurrent use.
type Manager struct {
	options Options
	files   *sitestore.Store
	wake    chan struct{} // capacity 1; see Run
	copying chan struct{} // capacity 1; held while copying, so that concurrent requests share one copy
	history history

	mu        sync.Mutex // guards the fields below
	leases    map[site.ID]lease
	described map[*site.Manifest]site.ID // see Claim
}

type lease struct {
	manifest *site.Manifest // nil unless the site is being uploaded
	until    time.Time
}

// New returns a Manager. The caller must call Run.
func New(o Options) *Manager {
	o.MaxBytes = cmp.Or(o.MaxBytes, DefaultMaxBytes)
	return &Manager{
		options: o, files: sitestore.New(o.Dir), wake: make(chan struct{}, 1), copying: make(chan struct{}, 1),
		history: history{store: o.Store}, leases: map[site.ID]lease{}, described: map[*site.Manifest]site.ID{},
	}
}

// MaxBytes returns the storage limit.
func (m *Manager) MaxBytes() int64 { return m.options.MaxBytes }

func (m *Manager) lease(id site.ID, arriving *site.Manifest) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.leases[id] = lease{arriving, m.options.Now().Add(leaseTime)}
}

func (m *Manager) endLease(id site.ID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.leases, id)
}

// Upload stores a client's site for a team, or for the cluster if team is empty. It calls ask with the files
// that the client must send, then reads their contents from content.
func (m *Manager) Upload(team string, manifest []byte, ask func(site.Selection) error, content io.Reader) error {
	list, err := decodeFor(team, manifest)
	if err != nil {
		return err
	}
	return m.receive(list, content, func() (site.Selection, error) {
		missing := m.missingFor(list)
		return missing, ask(missing)
	})
}

// Import stores a local directory as a cluster-owned site.
func (m *Manager) Import(d *site.Dir) error {
	m.lease(d.Manifest.ID(), nil)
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
	own := map[site.Sum]bool{}
	ids, _ := m.files.Sites() // on error, request every file
	for _, id := range ids {
		if m.files.Owner(id) != list.Owner {
			continue
		}
		if stored, err := m.files.Manifest(id); err == nil {
			for _, f := range stored.Files {
				own[f.Sum] = true
			}
		}
	}
	return list.Select(func(f site.File) bool { return !own[f.Sum] || !m.files.Has(f) })
}

// receive makes room for a site and stores it. sent returns the files included in content.
func (m *Manager) receive(list *site.Manifest, content io.Reader, sent func() (site.Selection, error)) (err error) {
	id := list.ID()
	stored := m.files.Complete(id)
	m.lease(id, list)
	defer func() {
		if err != nil && !stored {
			m.endLease(id)
		} else {
			m.lease(id, nil)
		}
	}()
	defer m.files.Hold(list)()
	if !stored {
		if err := m.makeRoom(); err != nil {
			return err
		}
	}
	files, err := sent()
	if err != nil {
		return err
	}
	if err = m.files.Receive(list, files, content); errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		m.signal()
		return fmt.Errorf("%w on control node %s: %w", ErrFull, m.options.Name, err)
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

// ServeNode sends files to a node. If necessary, it first copies the site from another control node.
func (m *Manager) ServeNode(ctx context.Context, request *sitev1.FetchRequest, stream sitev1.Sites_FetchServer) error {
	if id := site.ID(request.GetSite()); !m.files.Contains(id) {
		if err := m.EnsureLocal(ctx, id); err != nil {
			return err
		}
	}
	return m.ServeControl(request, stream)
}

// ServeControl sends files to another control node. It serves only files that are on the local disk.
func (m *Manager) ServeControl(request *sitev1.FetchRequest, stream sitev1.Sites_FetchServer) error {
	err := m.files.Serve(request, stream)
	if err != nil && !errors.Is(err, sitestore.ErrNotFound) && stream.Context().Err() == nil {
		m.options.Logger.Warn("cannot send site files", "site", site.ID(request.GetSite()).Short(), "error", err)
		m.signal()
	}
	return err
}
