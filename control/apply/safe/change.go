// Package safe makes the decisions of the safe strategy: [Change.Predict] finds the harm that a config would cause,
// and [Watch] compares the traffic after an apply with the traffic before, which [Ledger] records. Package apply
// queries the nodes, stores the watch and rolls back.
package safe

import (
	"maps"
	"net/http"
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/opens"
	"github.com/pyserve/pyserve/control/teams"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Unrouted is the route name under which nodes count unmatched requests.
const Unrouted = "none"

// Change is the difference between the served resources of two revisions.
type Change struct {
	before, after   *model.Resources
	beforeByKey     map[string]*resourcev1.Route
	afterNames      map[string]string // by route key
	team            string
	listenerChanged bool
	discovered      map[string]bool // the discovery keys before the change

	// Reopens returns what a rollback of the change would open.
	Reopens   func() []opens.Opening
	tightened func() map[string]bool // the routes whose access rules reject more requests
}

// NewChange returns the change that a team made, or the cluster's owner if team is empty.
func NewChange(before, after *model.Resources, team string) *Change {
	c := &Change{
		before: before, after: after, team: team, discovered: map[string]bool{},
		beforeByKey: model.RoutesByKey(before.Routes),
	}
	_, c.afterNames = model.IndexRoutes(after.Routes)
	c.Reopens = sync.OnceValue(func() []opens.Opening { return opens.Find(after, before) })
	c.tightened = sync.OnceValue(func() map[string]bool {
		routes := map[string]bool{}
		for _, o := range c.Reopens() {
			routes[o.Guarded] = routes[o.Guarded] || o.Kind == opens.Weakened
		}
		return routes
	})

	old := before.Listeners()
	for name, l := range after.Listeners() {
		c.listenerChanged = c.listenerChanged || old[name] != nil && !proto.Equal(old[name], l)
	}
	for _, pool := range before.Pools {
		for _, b := range pool.GetBackends() {
			c.discovered[model.DiscoveryKey(b)] = true
		}
	}
	return c
}

func (c *Change) owns(route string) bool { return c.team == "" || teams.Owns(c.team, route) }

// affects reports whether the change adds, removes or modifies a route, its pools or a listener.
func (c *Change) affects(route string) bool {
	a, b := c.before.Routes[route], c.after.Routes[route]
	if !c.owns(route) || a == nil && b == nil {
		return false
	}
	return c.listenerChanged || !proto.Equal(a, b) || slices.ContainsFunc(poolsOf(b), func(pool string) bool {
		return !proto.Equal(c.before.Pools[pool], c.after.Pools[pool])
	})
}

// poolsOf returns the names of the pools that receive a route's requests. r may be nil.
func poolsOf(r *resourcev1.Route) (names []string) {
	for _, part := range r.GetSplit() {
		if part.GetWeight() > 0 {
			names = append(names, part.GetPool())
		}
	}
	if len(r.GetSplit()) == 0 && r.GetPool() != "" {
		names = append(names, r.GetPool())
	}
	return names
}

// backendsOf returns the addresses of the backends that receive a route's requests.
func backendsOf(r *model.Resources, route string) map[string]bool {
	addresses := map[string]bool{}
	for _, pool := range poolsOf(r.Routes[route]) {
		for _, b := range r.Pools[pool].GetBackends() {
			if b.GetWeight() > 0 {
				addresses[model.BackendAddress(b)] = true
			}
		}
	}
	return addresses
}

// keepsBackends reports whether requests that move between two routes keep exactly the same backends.
func (c *Change) keepsBackends(from, to string) bool {
	return maps.Equal(backendsOf(c.before, from), backendsOf(c.after, to))
}

// NewDiscoveryKey returns the key of a discovered backend that the change adds with a pool, or "".
func (c *Change) NewDiscoveryKey(pool string) string {
	for _, b := range c.after.Pools[pool].GetBackends() {
		if key := model.DiscoveryKey(b); key != "" && !c.discovered[key] {
			return key
		}
	}
	return ""
}

func intersect(a, b map[string]bool) bool {
	for key := range a {
		if b[key] {
			return true
		}
	}
	return false
}

// limits reports whether the change tightens a route's access rules, or adds or modifies its rate limit.
// Its 4xx responses, and the time that authentication takes, are then intended.
func (c *Change) limits(route string) bool {
	b := c.after.Routes[route]
	if b == nil {
		return false
	}
	a := c.beforeByKey[model.RouteKey(b)]
	return c.tightened()[route] || a == nil && slices.ContainsFunc(model.AccessOptions, func(o model.Option) bool { return o.IsSet(b) }) ||
		b.GetRateLimit() != nil && !proto.Equal(a.GetRateLimit(), b.GetRateLimit())
}

// RejectsClients reports whether the change tightens any access rule, or adds or modifies a rate limit.
func (c *Change) RejectsClients() bool {
	for name := range c.after.Routes {
		if c.limits(name) {
			return true
		}
	}
	return false
}

func denies(r *resourcev1.Route) bool {
	status := r.GetRespond().GetStatus()
	return status == http.StatusUnauthorized || status == http.StatusForbidden
}

// removes reports whether a former route has no successor with the same match.
func (c *Change) removes(route string) bool {
	a := c.before.Routes[route]
	return a != nil && c.afterNames[model.RouteKey(a)] == ""
}
