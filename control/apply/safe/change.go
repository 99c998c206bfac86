// Package safe makes the decisions of the safe strategy: [Change.Predict] finds the harm that a config
// would cause, and [Watch] has package judge compare the traffic after an apply with the traffic before.
// Package apply queries the nodes, stores the watch and rolls back.
package safe

import (
	"bytes"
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
	before, after               *model.Resources
	beforeByKey                 map[string]*resourcev1.Route
	afterNames                  map[string]string // by route key
	beforeNames                 map[string]string // by route key
	remaining                   []string          // the owner's routes that have a successor, sorted
	team                        string
	changedListeners            []string
	certificatesChanged, hasTLS bool
	discovered                  map[string]bool // the discovery keys before the change

	// Reopens returns what a rollback of the change would open.
	Reopens func() []opens.Opening
	// newHealthChecks and rematched return the remaining routes with another health check or match.
	newHealthChecks, rematched func() []string
	tightened                  func() map[string]bool // the routes whose access rules reject more requests
}

// NewChange returns the change that a team made, or the cluster's owner if team is empty.
func NewChange(before, after *model.Resources, team string) *Change {
	c := &Change{
		before: before, after: after, team: team, discovered: map[string]bool{},
	}
	c.beforeByKey, c.beforeNames = model.IndexRoutes(before.Routes)
	_, c.afterNames = model.IndexRoutes(after.Routes)
	c.Reopens = sync.OnceValue(func() []opens.Opening { return opens.Find(after, before) })
	c.tightened = sync.OnceValue(func() map[string]bool {
		routes := map[string]bool{}
		for _, o := range c.Reopens() {
			routes[o.Guarded] = routes[o.Guarded] || o.Kind == opens.Weakened
		}
		return routes
	})

	c.newHealthChecks = c.successors(func(route string) bool {
		return c.changesHealthCheck(c.successor(route))
	})
	c.rematched = c.successors(c.removes)
	for _, name := range slices.Sorted(maps.Keys(before.Routes)) {
		if c.owns(name) && c.successor(name) != "" {
			c.remaining = append(c.remaining, name)
		}
	}

	c.certificatesChanged = !maps.EqualFunc(before.Certificates, after.Certificates, equal)
	old := before.Listeners()
	for name, l := range after.Listeners() {
		c.hasTLS = c.hasTLS || model.HasTLS(l)
		if old[name] != nil && (!proto.Equal(old[name], l) || c.certificatesChanged && model.HasTLS(l)) {
			c.changedListeners = append(c.changedListeners, name)
		}
	}
	for _, pool := range before.Pools {
		for _, b := range pool.GetBackends() {
			c.discovered[model.DiscoveryKey(b)] = true
		}
	}
	return c
}

func (c *Change) owns(route string) bool { return c.team == "" || teams.Owns(c.team, route) }

func equal[M proto.Message](a, b M) bool { return proto.Equal(a, b) }

// successor returns the name of the route with a former route's match or name, or "".
func (c *Change) successor(route string) string {
	return counterpart(route, c.before, c.after, c.afterNames)
}

// successors returns a function that lists the successors of the selected routes, and does so once.
func (c *Change) successors(selects func(route string) bool) func() []string {
	return sync.OnceValue(func() (routes []string) {
		for _, name := range c.remaining {
			if selects(name) {
				routes = append(routes, c.successor(name))
			}
		}
		return routes
	})
}

// predecessor is the inverse of successor.
func (c *Change) predecessor(route string) string {
	return counterpart(route, c.after, c.before, c.beforeNames)
}

func counterpart(route string, from, to *model.Resources, byKey map[string]string) string {
	if to.Routes[route] != nil {
		return route
	}
	if r := from.Routes[route]; r != nil {
		return byKey[model.RouteKey(r)]
	}
	return ""
}

// affects reports whether the change modifies a route, or a listener or certificate that it uses.
func (c *Change) affects(route string) bool {
	return c.Modifies(route) || c.affectsConnections(route)
}

// Modifies reports whether the change adds, removes or modifies a route or its pools.
func (c *Change) Modifies(route string) bool {
	a, b := c.before.Routes[route], c.after.Routes[route]
	return c.owns(route) && (!proto.Equal(a, b) ||
		slices.ContainsFunc(poolsOf(c.after, route), func(pool string) bool {
			return !proto.Equal(c.before.Pools[pool], c.after.Pools[pool])
		}))
}

// affectsConnections reports whether the change modifies a listener or certificate that a route uses.
func (c *Change) affectsConnections(route string) bool {
	r := c.after.Routes[route]
	return r != nil && c.owns(route) && slices.ContainsFunc(c.changedListeners, func(name string) bool {
		// The main listener also holds the settings of all listeners.
		return name == model.ListenerName || model.Serves(name, c.after.FurtherListeners[name], r)
	})
}

// ReplacesCredentials reports whether the change replaces a certificate or a secret, whose old value may
// be expired or revoked by now.
func (c *Change) ReplacesCredentials() bool {
	for name := range c.before.Files {
		if c.after.Files[name] == nil {
			return true
		}
	}
	for name, pool := range c.before.Pools {
		next := c.after.Pools[name].GetTls().GetKeyPem()
		if key := pool.GetTls().GetKeyPem(); len(key) > 0 && len(next) > 0 && !bytes.Equal(key, next) {
			return true
		}
	}
	return c.certificatesChanged && len(c.before.Certificates) > 0 || !c.after.Secrets.Cover(c.before.Secrets)
}

// changesHealthCheck reports whether a remaining route gets another health check.
func (c *Change) changesHealthCheck(route string) bool {
	a, b := poolsOf(c.before, c.predecessor(route)), poolsOf(c.after, route)
	return c.owns(route) && len(a) > 0 && len(b) > 0 &&
		!proto.Equal(c.before.Pools[a[0]].GetHealthCheck(), c.after.Pools[b[0]].GetHealthCheck())
}

// poolsOf returns the names of the pools with backends that receive a route's requests.
func poolsOf(r *model.Resources, route string) (names []string) {
	for _, part := range r.Routes[route].GetSplit() {
		if part.GetWeight() > 0 {
			names = append(names, part.GetPool())
		}
	}
	if len(r.Routes[route].GetSplit()) == 0 {
		names = append(names, r.Routes[route].GetPool())
	}
	return slices.DeleteFunc(names, func(name string) bool { return len(r.Pools[name].GetBackends()) == 0 })
}

// backendsOf returns the addresses of the backends that receive a route's requests.
func backendsOf(r *model.Resources, route string) map[string]bool {
	addresses := map[string]bool{}
	for _, pool := range poolsOf(r, route) {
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
	protected := slices.ContainsFunc(model.AccessOptions, func(o model.Option) bool { return o.IsSet(b) })
	return c.tightened()[route] || a == nil && protected ||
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
