// Package catalog maintains a cluster's endpoint lists. The leader collects and stores them; the sources are
// Consul, Kubernetes, the nodes' Docker reports and `pyservectl service`. Every control node signs the stored
// lists and passes them to its nodes. Package deploy replaces a service's members.
//
// Call [New], start [Catalog.Run] in a goroutine, and call [Catalog.FollowStore] after each store change.
package catalog

import (
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/endpointlist"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/discovery"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Options configure a Catalog. All fields are required.
type Options struct {
	Store    *store.Store
	Fleet    *fleet.Fleet
	Presence *nodes.Presence
	CA       *identity.CA
	Sources  discovery.Sources
	// Active returns the resources of the active revision.
	Active func() (*model.Resources, error)
	// Candidate returns the bundle of the running wave rollout, or nil.
	Candidate func() *bundle.Bundle
	Journal   *journal.Journal
	Logger    *slog.Logger
	Now       func() time.Time
}

// Catalog manages the endpoint lists. It is safe for concurrent use.
type Catalog struct {
	Options
	records   *records
	hosts     hostCache
	published *snapshot // used only by FollowStore

	usedMu sync.Mutex // guards used
	used   usedBackends

	mu sync.Mutex // guards the fields below; never held during I/O
	// lastUsed holds the time when each endpoint list was last needed, by key.
	lastUsed map[string]time.Time
	// failures holds the failure of each endpoint list that the leader cannot read or store, by discovery key.
	failures map[string]failure
	// replacing holds the services whose members are being replaced. The function reports whether the replacement is
	// only cleaning up.
	replacing map[string]func() bool
	// leaderSeen is when the cluster last had a leader.
	leaderSeen time.Time
}

// failure records why and since when an endpoint list is stale.
type failure struct {
	reason string
	since  time.Time
}

// New returns a Catalog.
func New(o Options) *Catalog {
	return &Catalog{
		Options: o, records: &records{store: o.Store, key: o.CA.ReleaseKey, logger: o.Logger},
		lastUsed: map[string]time.Time{}, failures: map[string]failure{}, replacing: map[string]func() bool{},
		leaderSeen: o.Now(),
	}
}

// FollowStore passes the stored endpoint lists to the fleet. Call it after each store change, after a release
// key change, and before passing a new revision to the fleet. It must not be called concurrently.
func (c *Catalog) FollowStore() {
	s := c.records.current()
	if s == c.published {
		return
	}
	c.published = s
	lists := make(map[string]*endpointlist.List, len(s.byKey))
	for key, r := range s.byKey {
		lists[key] = r.signed
	}
	c.Fleet.SetEndpointLists(s.version, lists)
}

// backends maps endpoint list keys to backends.
type backends = map[string]*resourcev1.Backend

// usedBackends caches the backends of the bundles that nodes serve.
type usedBackends struct {
	active, candidate *bundle.Bundle
	byKey             backends
}

// inUse returns the discovered backends of the active revision and of any running rollout. The caller must
// not modify the map.
func (c *Catalog) inUse() backends {
	candidate := c.Candidate() // read first, in case the rollout completes concurrently
	var active *bundle.Bundle
	if revision := c.Store.Active(); revision != nil {
		active = revision.Bundle
	}
	c.usedMu.Lock()
	defer c.usedMu.Unlock()
	if c.used.active != active || c.used.candidate != candidate {
		c.used = usedBackends{active, candidate, endpointlist.Backends(active)}
		maps.Copy(c.used.byKey, endpointlist.Backends(candidate))
	}
	return c.used.byKey
}
