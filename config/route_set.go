package config

import (
	"reflect"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// MaxRoutes is the maximum number of routes in a config.
	MaxRoutes = 100_000
	// MaxBackends is the maximum number of backends across all routes.
	MaxBackends = 500_000
	// maxNameBytes limits the total length of route names. Only configs with YAML aliases can reach it.
	maxNameBytes = 32 << 20
	// maxResourceBytes limits the total size of the resources, which must fit in a bundle. Only configs with
	// YAML aliases, or with large files that many routes reference, can reach it.
	maxResourceBytes = 128 << 20
)

// routeGroup is one route: all entries that match the same requests.
type routeGroup struct {
	name      string
	label     option[string] // the configured name
	first     *entry
	position  uint32 // among the regex routes, starting at 1; 0 for other routes
	*policies        // first's policies, merged with those of later entries
	backends  []backend
	// secondEntry is the position of the route's second entry, if all entries use only the Python server's
	// keys.
	secondEntry place
	// expression is the path regex, compiled on first use.
	expression *regexp.Regexp
	// requestVariables is set if an entry of the route, or server.defaults, sets it.
	requestVariables bool
}

// routeSet merges config entries into routes, in config order.
type routeSet struct {
	r *reader
	// defaults is server.defaults, or nil.
	defaults *entry
	groups   []*routeGroup
	byKey    map[string]*routeGroup
	// byName indexes the routes whose name differs from their route key; see [routeSet.named].
	byName map[string]*routeGroup
	// claims maps each combination of match rule, listener and host to its route. Routes without hosts or
	// listeners are indexed only in byKey; see [routeSet.claimant].
	claims map[claim]*routeGroup
	// conditionalCounts counts the routes with conditions or an order for each path and host.
	conditionalCounts   map[claim]int
	regexes             uint32
	backends, nameBytes int
	full                bool
	ofTeam              bool // the config belongs to a team
	prioritized         bool // some route has a nonzero priority
	ordered             bool // some route has a nonzero order
}

type claim struct {
	rule string
	site
}

// site is a listener and a host. An empty listener means the default listeners, and an empty host means any
// host.
type site struct {
	listener, host string
}

func newRouteSet(r *reader) *routeSet {
	return &routeSet{r: r, byKey: make(map[string]*routeGroup), byName: make(map[string]*routeGroup),
		claims: make(map[claim]*routeGroup), conditionalCounts: make(map[claim]int)}
}

// add adds an entry as a new route, or adds its backends to an existing one.
func (s *routeSet) add(e *entry) {
	if s.full {
		return
	}
	key := e.key()
	name := e.name(key)
	if group, ok := s.byKey[key]; ok {
		s.rename(group, e)
		group.join(s.r, e)
		s.withinLimits(e, len(e.backends.Value), 0)
		return
	}
	rule := key
	if len(e.hosts.Value) > 0 || len(e.listeners.Value) > 0 {
		rule = e.rule()
	}
	if !s.claim(e, rule) || !s.withinLimits(e, len(e.backends.Value), len(key)) || !s.nameIsFree(name, e) {
		return
	}
	group := &routeGroup{name: name, label: e.label, first: e, policies: e.policies, backends: e.backends.Value}
	group.requestVariables = e.requestVariables
	if e.match.Value == "regex" {
		s.regexes++
		group.position = s.regexes
	}
	s.prioritized = s.prioritized || group.priority() != 0
	s.ordered = s.ordered || group.order() != 0
	s.groups = append(s.groups, group)
	s.index(group, key, rule)
}

// index registers a route by key, name and claims. Most routes need only the byKey entry, which saves memory.
func (s *routeSet) index(g *routeGroup, key, rule string) {
	s.byKey[key] = g
	if g.name != key {
		s.byName[g.name] = g
	}
	for _, at := range g.first.sites() {
		if at != (site{}) {
			s.claims[claim{rule, at}] = g
		}
	}
}

// named returns the route with the given name, or nil.
func (s *routeSet) named(name string) *routeGroup {
	if g := s.byKey[name]; g != nil && g.name == name {
		return g
	}
	return s.byName[name]
}

// claimant returns the route registered for the given match rule, listener and host, or nil.
func (s *routeSet) claimant(of claim) *routeGroup {
	if of.site == (site{}) {
		return s.byKey[of.rule]
	}
	return s.claims[of]
}

// nameIsFree reports whether name is unused, and records a problem if it is taken.
func (s *routeSet) nameIsFree(name string, e *entry) bool {
	other := s.named(name)
	if other != nil {
		at := e.at
		if e.label.IsSet() {
			at = e.label.At
		}
		s.r.Errorf(at, "the route on %s already has the name %s: use a different name", s.r.LineOf(other.first.at), quote(name))
	}
	return other == nil
}

// rename applies the name set by a later entry of the route.
func (s *routeSet) rename(group *routeGroup, e *entry) {
	if e.label.IsSet() && !group.label.IsSet() && s.nameIsFree(e.label.Value, e) {
		delete(s.byName, group.name)
		group.name = e.label.Value
		s.byName[group.name] = group
	}
	agree(s.r, &group.label, &e.label)
}

// claimedHosts returns the hosts that an entry matches. The empty host matches every request.
func (e *entry) claimedHosts() []string {
	if len(e.hosts.Value) == 0 {
		return wildcardList
	}
	return e.hosts.Value
}

// sites returns every listener and host pair that the route entry matches.
func (e *entry) sites() []site {
	if len(e.listeners.Value) == 0 && len(e.hosts.Value) == 0 {
		return everySite
	}
	listeners := e.listeners.Value
	if len(listeners) == 0 {
		listeners = wildcardList
	}
	all := make([]site, 0, len(listeners)*max(1, len(e.hosts.Value)))
	for _, listener := range listeners {
		for _, host := range e.claimedHosts() {
			all = append(all, site{listener, host})
		}
	}
	return all
}

// wildcardList is a listener or host list that matches any listener or host.
var wildcardList = []string{""}

// everySite is the site list of a route that specifies neither listeners nor hosts.
var everySite = []site{{}}

// claim rejects an entry if a route with a different host or listener list already has the same match rule for
// one of the entry's hosts and listeners. Such routes are ambiguous, because route order does not affect
// matching.
func (s *routeSet) claim(e *entry, rule string) bool {
	for _, at := range e.sites() {
		if other := s.claimant(claim{rule, at}); other != nil {
			if !slices.Equal(other.first.listeners.Value, e.listeners.Value) {
				s.r.Errorf(e.listeners.At, "the listener %s already has a route for %s on line %d: "+
					"use the same listeners in both routes, or remove the overlap",
					model.ListenerDisplayName(at.listener), rule, other.first.at.Line)
				return false
			}
			s.r.Errorf(e.hosts.At, "%s already has a route for %s on line %d: "+
				"use the same hosts in both routes, or remove the overlap",
				quote(at.host), rule, other.first.at.Line)
			return false
		}
	}
	return e.conditions().Count() == 0 && e.order.Value == 0 || s.countConditional(e)
}

// countConditional counts a conditional route against the per-path limit and reports whether the limit still
// holds.
func (s *routeSet) countConditional(e *entry) bool {
	path := model.RuleText(nil, e.pathMatch(), e.path.Or("/"), "")
	for _, of := range e.sites() {
		at := claim{path, of}
		if s.conditionalCounts[at]++; s.conditionalCounts[at] > maxConditionalRoutes {
			s.r.Errorf(e.at, "%s has more than %d conditional routes, which slows matching: remove some, "+
				"or use different paths or hosts",
				path, maxConditionalRoutes)
			return false
		}
	}
	return true
}

// withinLimits counts an entry against the limits on routes, backends and total name length. It reports an error
// for the first entry that exceeds a limit; later entries are ignored.
func (s *routeSet) withinLimits(e *entry, backends, nameBytes int) bool {
	s.backends += backends
	s.nameBytes += nameBytes
	switch {
	case nameBytes > 0 && len(s.groups) == MaxRoutes:
		s.r.Errorf(e.at, "too many routes (limit %d)", MaxRoutes)
	case s.backends > MaxBackends:
		s.r.Errorf(e.at, "too many backends (limit %d)", MaxBackends)
	case s.nameBytes > maxNameBytes:
		s.r.Errorf(e.at, "paths and hosts exceed %d MiB in total: use fewer YAML aliases", maxNameBytes>>20)
	default:
		return true
	}
	s.full = true
	return false
}

// join merges another entry into the route. Options set in both must be equal.
func (g *routeGroup) join(r *reader, e *entry) {
	if g.first.split.IsSet() || e.split.IsSet() {
		r.Errorf(e.at, "belongs to the same route as the entry on line %d, and only one entry can have a split: "+
			"merge the two entries", g.first.at.Line)
		return
	}
	if len(g.backends) == 1 && g.first.hasOnlyLegacyKeys() && e.hasOnlyLegacyKeys() {
		g.secondEntry = e.at
	} else if !e.hasOnlyLegacyKeys() {
		g.secondEntry = place{}
	}
	g.backends = append(g.backends, e.backends.Value...)
	g.requestVariables = g.requestVariables || e.requestVariables
	if e.policies != &noPolicies {
		g.ownPolicies()
		g.policies.join(r, e.policies)
	}
	if own := g.directResponse(); own.IsSet() && len(g.backends) > 0 {
		r.Errorf(own, "another entry of this route has a backend: remove one of the entries")
	}
}

// hasOnlyLegacyKeys reports whether an entry uses only the Python server's keys: path, host, port and ssl.
func (e *entry) hasOnlyLegacyKeys() bool {
	return !e.label.IsSet() && !e.match.IsSet() && e.conditions().Count() == 0 && !e.priority.IsSet() &&
		!e.order.IsSet() && !e.hosts.IsSet() && !e.listeners.IsSet() && !e.backends.IsSet() &&
		reflect.ValueOf(*e.policies).IsZero()
}

// warnShared warns about multiple entries for one route. The Python server sends all requests to the first
// entry's backend, whereas nodes balance them across the backends of all entries.
func (g *routeGroup) warnShared(r *reader) {
	first := model.BackendAddress(g.backends[0].resource())
	if slices.ContainsFunc(g.backends, func(b backend) bool { return model.BackendAddress(b.resource()) != first }) {
		r.Warnf(g.secondEntry, "matches the same requests as the entry on line %d; nodes balance across both backends, "+
			"whereas the Python server uses only the first: remove this entry, or list both under backends",
			g.first.at.Line)
	}
}

// directResponse returns the position of the route's redirect, respond or files key. It is unset if the
// route has backends.
func (g *routeGroup) directResponse() place {
	if g.redirect.IsSet() {
		return g.redirect.At
	}
	if g.files.IsSet() {
		return g.files.At
	}
	return g.respond.At
}

// resources adds the routes and pools to out. The set cannot be used afterwards.
func (s *routeSet) resources(out *model.Resources) {
	check := model.DefaultHealthCheck() // safe to share, because resources are immutable
	size := s.r.addTexts(out.Listener.GetErrorPages(), out)
	if s.defaults != nil {
		for _, g := range s.groups {
			g.inherit(s.r, s.defaults)
		}
	}
	for _, g := range s.groups {
		s.r.legacy.ApplySecurity(legacyRow{g})
	}
	s.sharedCookies()
	s.warnBypassedGuards()
	s.warnForgedClients(out.Listener)
	s.byKey, s.byName, s.claims, s.conditionalCounts = nil, nil, nil, nil
	out.Routes, out.Pools = make(map[string]*resourcev1.Route, len(s.groups)), make(map[string]*resourcev1.Pool, len(s.groups))
	for i, g := range s.groups {
		s.groups[i] = nil // release memory as the resources grow
		g.checkCoding(s.r)
		s.checkUserLimit(g)
		route := g.route()
		if parts := g.addPools(s.r, check, out); parts != nil {
			route.Pool, route.Split = "", parts
		}
		out.Routes[g.name] = route
		size += g.addMirrors(route, out)
		size += proto.Size(route) + s.r.addTexts(route.GetErrorPages().GetPages(), out)
		for _, pool := range out.PoolsOf(route) {
			size += proto.Size(pool)
		}
		if g.tls.IsSet() && !fromDefaults(g.tls.At) && !g.check.Value.GetSsl() &&
			!slices.ContainsFunc(g.backends, func(b backend) bool { return b.ssl.Value }) && !g.directResponse().IsSet() {
			s.r.Warnf(g.tls.At, "has no effect: no backend of this route has ssl: true")
		}
		if g.secondEntry.IsSet() && s.defaults == nil {
			g.warnShared(s.r)
		}
		if size > maxResourceBytes {
			s.r.Errorf(g.first.at, "resources exceed %d MiB in total: use fewer YAML aliases, or smaller files",
				maxResourceBytes>>20)
			return
		}
	}
}

func (g *routeGroup) route() *resourcev1.Route {
	match := g.first.pathMatch()
	route := &resourcev1.Route{
		Path:        g.first.path.Or("/"),
		Match:       match,
		Hosts:       g.first.hosts.Value,
		Listeners:   g.first.listeners.Value,
		Methods:     g.first.methods.Value,
		Headers:     g.first.headers.Value,
		Query:       g.first.query.Value,
		Clients:     g.first.clients.Value.networks,
		StripPath:   match != resourcev1.PathMatch_PATH_MATCH_REGEX,
		Pool:        g.name,
		Order:       g.position,
		Priority:    g.priority(),
		Rank:        g.order(),
		ForwardPath: g.first.forwardPath,
		StripPrefix: g.first.stripPrefix,

		RespondVariables: g.first.bodyHasVariables,
		RequestVariables: g.requestVariables,
		PathCondition:    g.first.pathRegex.IsSet(),
		HostCondition:    slices.ContainsFunc(g.first.headers.Value, func(m *resourcev1.FieldMatch) bool { return m.Name == "host" }),
	}
	if g.files.IsSet() && match == resourcev1.PathMatch_PATH_MATCH_EXACT {
		route.StripPath = false // the path names the file
	}
	g.policies.store(route.ProtoReflect(), routeFields)
	return route
}

func (g *routeGroup) pool(r *reader, defaultCheck *resourcev1.HealthCheck) *resourcev1.Pool {
	if g.directResponse().IsSet() {
		return &resourcev1.Pool{} // an empty pool, so that every route has one
	}
	pool := &resourcev1.Pool{HealthCheck: defaultCheck, Backends: g.uniqueBackends(r)}
	g.policies.store(pool.ProtoReflect(), poolFields)
	if pool.SlowStart != nil && pool.LoadBalancing.GetHashOn() != resourcev1.HashOn_HASH_ON_UNSPECIFIED {
		if !fromDefaults(g.slowStart.At) {
			r.Warnf(g.slowStart.At, "has no effect with %s, because a changing weight would remap clients",
				model.FormatEnum(pool.LoadBalancing.Policy.Descriptor(), pool.LoadBalancing.Policy.Number()))
		}
		pool.SlowStart = nil
	}
	weights, tls := uint32(0), pool.HealthCheck.GetSsl()
	for _, b := range pool.Backends {
		weights += b.Weight
		tls = tls || b.Tls
	}
	switch {
	case weights > 0:
	case g.first.split.IsSet() && g.first.split.Value[g.backends[0].part-1].failover.Or(true):
		r.Warnf(g.backends[0].at, "every backend of this split part has weight 0: its requests go to the other parts")
	case g.first.split.IsSet():
		r.Warnf(g.backends[0].at, "every backend of this split part has weight 0: its requests will get 503")
	default:
		r.Warnf(g.first.at, "every backend has weight 0: all requests will get 503")
	}
	switch {
	case !tls:
		pool.Tls = nil
	case pool.Tls == nil:
		pool.Tls = &resourcev1.BackendTls{}
	}
	return pool
}

// uniqueBackends returns the backends in config order, merging duplicates by adding their weights.
func (g *routeGroup) uniqueBackends(r *reader) []*resourcev1.Backend {
	if len(g.backends) == 1 {
		return []*resourcev1.Backend{g.backends[0].resource()}
	}
	type place struct{ index, line int }
	seen := make(map[string]place, len(g.backends))
	var out []*resourcev1.Backend
	for i := range g.backends {
		b := &g.backends[i]
		one := b.resource()
		name := model.BackendAddress(one)
		if first, ok := seen[name]; ok {
			b.addWeight(r, out[first.index], one, first.line)
			continue
		}
		seen[name] = place{len(out), int(b.at.Line)}
		out = append(out, one)
	}
	return out
}

func (b *backend) resource() *resourcev1.Backend {
	one := &resourcev1.Backend{Weight: b.weight.Or(1), Tls: b.ssl.Value, Http2: b.http2.Value, Backup: b.backup}
	if b.source != nil {
		b.source.store(one, b.port.Value)
	} else if path, ok := syntax.SocketPath(b.host.Value); ok {
		one.Socket = path
	} else {
		one.Host, one.Port = b.host.Or("localhost"), b.port.Or(80)
		one.TrailingDot = strings.HasSuffix(one.Host, ".")
	}
	return one
}

// addWeight adds the weight of the duplicate backend more to have. The duplicates must have the same TLS, backup
// and discovery settings.
func (b *backend) addWeight(r *reader, have, more *resourcev1.Backend, first int) {
	switch sum := have.Weight + more.Weight; {
	case have.Tls != more.Tls:
		r.Errorf(b.at, "%s is already listed on line %d of this route, with a different ssl setting: keep only one",
			model.BackendAddress(have), first)
	case have.Backup != more.Backup || model.DiscoveryKey(have) != model.DiscoveryKey(more):
		r.Errorf(b.at, "%s is already listed on line %d of this route, with a different backup, tags, warning or port setting: "+
			"keep only one, or use split",
			model.BackendAddress(have), first)
	case sum > maxWeight:
		r.Errorf(b.at, "%s is already listed on line %d of this route, and the combined weight exceeds %d: "+
			"keep only one",
			model.BackendAddress(have), first, maxWeight)
	default:
		have.Weight = sum
		r.Warnf(b.at, "%s is already listed on line %d of this route: "+
			"the entries are merged into one backend with weight %d",
			model.BackendAddress(have), first, sum)
	}
}

// matches reports whether the route matches path, ignoring other conditions.
func (g *routeGroup) matches(path string) bool {
	switch own := g.first.path.Or("/"); g.first.match.Value {
	case "exact":
		return own == path
	case "regex":
		if g.expression == nil {
			compiled, err := regexp.Compile(own)
			if err != nil {
				return false // reported elsewhere
			}
			g.expression = compiled
		}
		return g.expression.MatchString(path)
	default:
		return syntax.IsBelow(path, own)
	}
}
