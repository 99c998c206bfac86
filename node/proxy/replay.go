package proxy

import (
	"reflect"

	"github.com/pyserve/pyserve/node/telemetry/recentrequests"
)

// Effect is the effect of a new config on a sampled request.
type Effect uint8

const (
	// Unchanged means that the request goes to the same backends as before the change, or to a subset of them.
	Unchanged Effect = iota
	// Rerouted means that a different route serves the request.
	Rerouted
	// Retargeted means that the same route sends the request to different backends.
	Retargeted
	// Unrouted means that the request receives a 404.
	Unrouted
	// Routed means that a previously unrouted request now matches a route.
	Routed
	// Redirected means that the client is redirected.
	Redirected
	// Responded means that the route responds directly.
	Responded
	// Refused means that the request receives a 401 for missing credentials or a 400 for an ambiguous path.
	Refused
	// Undecided means that the result depends on data that was not sampled.
	Undecided
)

// Destination is the result of looking up a sampled request in a route table.
type Destination struct {
	Route *Route // nil if none matches or the listener redirects
	// redirected reports whether the request is redirected to HTTPS.
	redirected, ambiguous, unsure bool
}

// Destination routes a sampled request. k.Compare must have been called with the parameters in t.Sampled.
func (t *Table) Destination(k *recentrequests.Key) (d Destination) {
	if t.Forwarded != nil && t.Forwarded(k.Host) {
		return d
	}
	method := k.Announced
	if len(method) == 0 {
		method = nil
	}
	found, _, ok, err := t.findByPath(k.Host, k.Path, k, method)
	switch {
	case err != nil || k.Unsure():
		d.unsure = true
	case t.redirectsToHTTPS(found) && !k.Encrypted:
		d.redirected = t.servesHost(k.Host)
	case ok && !k.Encrypted && found.https.Redirects(method != nil):
		d.redirected = true
	case ok:
		d.Route = found
	}
	if d.Route != nil && t.Restrictions.restricted {
		other, err := t.conflictingRoute(found, k.Host, k.Path, k, method)
		d.ambiguous, d.unsure = other != nil, err != nil || k.Unsure()
	}
	return d
}

// Comparison compares the destinations of requests before and after a change. It is not safe for concurrent use.
type Comparison struct {
	effects map[[2]*Route]Effect // cached effects, ignoring access control
}

// Effect returns the effect of the config change on the sampled request k, given its old and new destinations.
func (c *Comparison) Effect(k *recentrequests.Key, old, new Destination) Effect {
	switch {
	case old.unsure || new.unsure:
		return Undecided
	case old == new:
		return Unchanged
	case new.redirected:
		return Redirected
	case new.Route == nil:
		return Unrouted
	case new.ambiguous:
		return Refused
	}
	if old.ambiguous {
		old.Route = nil
	}
	if e := new.Route.admits(k, old.Route); e != Unchanged {
		return e
	}
	pair := [2]*Route{old.Route, new.Route}
	effect, known := c.effects[pair]
	if !known {
		if c.effects == nil {
			c.effects = make(map[[2]*Route]Effect)
		}
		effect = new.Route.effectAfter(old.Route)
		c.effects[pair] = effect
	}
	return effect
}

// admits returns Unchanged if r has no access control or the same access control as old, which may be nil.
// Otherwise it returns Refused if the sampled request definitely lacks the required credentials, or else
// Undecided.
func (r *Route) admits(k *recentrequests.Key, old *Route) Effect {
	var before access
	if old != nil {
		before = old.filters.access
	}
	if len(r.filters.access) == 0 || r.filters.access.equal(before) {
		return Unchanged
	}
	hasHeader := func(name string) bool { return !k.Lacks(name) }
	hasParameter := func(name string) bool { return !k.LacksParameter(name) }
	for _, f := range r.filters.access {
		if !before.has(f) && len(k.Announced) == 0 && f.filter.LacksCredentials(hasHeader, hasParameter) {
			return Refused
		}
	}
	return Undecided // samples contain no credentials, and usually no addresses
}

// effectAfter returns the effect on requests that previously matched old, which may be nil.
func (r *Route) effectAfter(old *Route) Effect {
	fixed := r.fixedStatus != 0
	switch {
	case r.files != nil && old != nil && old.files != nil && r.key == old.key:
		return Unchanged // diff lists the changed files
	case fixed && old != nil && reflect.DeepEqual(r.filters.sources, old.filters.sources):
		return Unchanged
	case r.redirects:
		return Redirected
	case fixed:
		return Responded
	case old == nil:
		return Routed
	case r.key != old.key:
		return Rerouted
	case r.sharesBackend(old):
		return Unchanged
	}
	return Retargeted
}

// sharesBackend reports whether the routes share a backend, or neither has any.
func (r *Route) sharesBackend(old *Route) bool {
	before, any := make(map[string]bool), false
	for _, p := range old.EachPool {
		for _, m := range p.Members() {
			before[m.Backend.Address()] = true
		}
	}
	for _, p := range r.EachPool {
		for _, m := range p.Members() {
			if any = true; before[m.Backend.Address()] {
				return true
			}
		}
	}
	return !any && len(before) == 0
}
