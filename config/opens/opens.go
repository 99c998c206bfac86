// Package opens decides whether a change of config lets in requests that were kept out. Warnings,
// automatic rollbacks and a node's fallback to its previous bundle all rely on it.
//
// It divides all requests into cells by listener, host and path. In each cell, it compares every
// route that may win before the change with every route that may win afterwards. If regexes or
// conditions leave a doubt, it reports an opening.
//
// TLS versions, cors, rate limits and maintenance are not access rules.
package opens

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Kind classifies an opening. Higher values are more serious.
type Kind int

const (
	// Added is a new route, or a route's new host or path, that bypasses no rule.
	Added Kind = iota
	// Unhidden is a route whose conditions or listeners match more requests.
	Unhidden
	// Weakened is an access rule or a fixed denial that rejects fewer requests.
	Weakened
)

// Opening is a route that admits more requests.
type Opening struct {
	// Route is the route that gains the requests or, if that route has kept its match, the protected
	// route that loses them. It is empty if the configs are too large to compare.
	Route  string
	Reason string
	Kind   Kind
	// Was is the route's name before the change, or "" if it is new.
	Was string
	// Guarded is the route whose rule is weakened, by its name before the change.
	Guarded string
	// Hosts holds the hosts of the route that gains the requests; see [model.HostsOf].
	Hosts []string
}

// maxSteps bounds the work of a comparison to a few seconds.
const maxSteps = 20_000_000

// Find returns the most serious opening of each route, sorted by route.
func Find(before, after *model.Resources) []Opening {
	include := Relevant(before, after)
	if include == nil {
		return nil
	}

	c := &comparison{
		before: newTable(before, include), after: newTable(after, include),
		guards: newGuards(before, after), found: map[string]Opening{}, steps: maxSteps,
	}
	c.pairRoutes()
	for _, name := range slices.Sorted(maps.Keys(after.Listeners())) {
		c.compareListener(name)
	}
	c.compareIdentities()

	if c.steps < 0 {
		c.add(Opening{Reason: "too many routes to compare", Kind: Weakened, Hosts: []string{""}})
	}
	return slices.SortedFunc(maps.Values(c.found), func(a, b Opening) int {
		return cmp.Compare(a.Route, b.Route)
	})
}

func equal[M proto.Message](a, b M) bool { return proto.Equal(a, b) }

// Relevant returns a function that selects the routes that [Find] needs besides the changed ones, or nil
// if the change can open nothing.
func Relevant(before, after *model.Resources) func(*resourcev1.Route) bool {
	changed := changedRoutes(before, after)
	switch {
	case !maps.EqualFunc(before.Listeners(), after.Listeners(), equal),
		slices.ContainsFunc(changed, func(r *resourcev1.Route) bool { return identityHeaders(r) != nil }):
		return func(*resourcev1.Route) bool { return true }
	case len(changed) == 0:
		return nil
	}
	return newScope(changed).overlaps
}

// changedRoutes returns both versions of the routes that differ in their match or access rules.
func changedRoutes(before, after *model.Resources) (changed []*resourcev1.Route) {
	for name, a := range before.Routes {
		if b := after.Routes[name]; b == nil {
			changed = append(changed, a)
		} else if a != b && !sameAccess(a, b) {
			changed = append(changed, a, b)
		}
	}
	for name, b := range after.Routes {
		if before.Routes[name] == nil {
			changed = append(changed, b)
		}
	}
	return changed
}

func sameAccess(a, b *resourcev1.Route) bool {
	differs := func(o model.Option) bool {
		return !a.ProtoReflect().Get(o.Field).Equal(b.ProtoReflect().Get(o.Field))
	}
	return equal(a, b) || model.RouteKey(a) == model.RouteKey(b) && a.GetTcp() == nil &&
		a.GetOrder() == b.GetOrder() && hasContent(a) == hasContent(b) && denies(a) == denies(b) &&
		!slices.ContainsFunc(model.AccessOptions, differs)
}

// denies reports whether a route rejects all requests with a fixed response.
func denies(r *resourcev1.Route) bool { return r.GetRespond().GetStatus() >= http.StatusBadRequest }

// hasContent reports whether a route serves anything that could be protected.
func hasContent(r *resourcev1.Route) bool {
	return r.GetRedirect() == nil && !denies(r)
}

type comparison struct {
	before, after *table
	guards        *guards
	previous      map[string]*route // the earlier version of a route, by its later name
	found         map[string]Opening
	steps         int // remaining
}

func (c *comparison) add(o Opening) {
	if known, ok := c.found[o.Route]; !ok || o.Kind > known.Kind {
		c.found[o.Route] = o
	}
}

// pairRoutes finds the earlier version of each route: the one with its name, or else a removed one
// with its target. The default name changes with the match.
func (c *comparison) pairRoutes() {
	removed := map[string]*route{}
	for _, a := range c.before.routes {
		if c.after.config.Routes[a.name] == nil {
			removed[strings.Join(a.targets, " ")] = a
		}
	}

	c.previous = make(map[string]*route, len(c.after.routes))
	for _, b := range c.after.routes {
		if c.before.config.Routes[b.name] != nil {
			c.previous[b.name] = c.before.route(b.name)
		} else {
			c.previous[b.name] = removed[strings.Join(b.targets, " ")]
		}
	}
}

// A cell is a set of requests that only regexes and conditions tell apart.
type cell struct {
	before, after *listener
	host          string // a name; "*.example.com" and "" stand for the names that no rule lists
	path          string
	below         bool // the paths below path that no rule lists, instead of path itself
}

// compareListener compares the requests to a listener of the second config.
func (c *comparison) compareListener(name string) {
	at := cell{after: c.after.listener(name)}
	at.before = c.before.listener(c.earlierListener(name, at.after.Listener))
	hosts := slices.Concat(c.before.hosts(), c.after.hosts())
	slices.Sort(hosts)

	for _, at.host = range slices.Compact(hosts) {
		paths := slices.Concat(c.before.paths(at.host), c.after.paths(at.host))
		slices.Sort(paths)
		for _, at.path = range slices.Compact(paths) {
			for _, at.below = range []bool{false, true} {
				if c.steps -= 10; c.steps < 0 {
					return
				}
				c.compareCell(at)
			}
		}
	}
}

// earlierListener returns the listener of the first config that had the clients of l: the one with
// its port or its name. A new listener is compared with the main one.
func (c *comparison) earlierListener(name string, l *resourcev1.Listener) string {
	all := c.before.config.Listeners()
	if all[name] != nil && all[name].GetPort() == l.GetPort() {
		return name
	}
	for _, other := range slices.Sorted(maps.Keys(all)) {
		if all[other].GetPort() == l.GetPort() {
			return other
		}
	}
	if all[name] != nil {
		return name
	}
	return model.ListenerName
}

func (c *comparison) compareCell(at cell) {
	known := c.before.matching(at)
	before := at.before.candidates(known)
	after := at.after.candidates(c.after.matching(at))
	if len(before) == 0 || !before[len(before)-1].matchesCell() {
		before = append(before, nil) // no route
	}

	position := make(map[string]int, len(after))
	for j, b := range slices.Backward(after) {
		position[b.key] = j
	}
	sameTrust := c.guards.sameTrust(at)
	for i, a := range before {
		last := len(after) - 1
		if j, remains := position[a.matchKey()]; remains && (sameTrust || a.clients == nil) {
			last = j // a's requests get no further
		}
		for j, b := range after[:last+1] {
			if c.steps--; c.steps < 0 {
				return
			}
			o, ok := c.judge(at, a, b, known)
			found, reported := c.found[o.Route]
			if ok && (!reported || o.Kind > found.Kind) && c.feasible(at, before[:i+1], after[:j+1]) {
				c.add(o)
			}
		}
	}
}

// feasible reports whether a request may reach the last rule of both lists.
func (c *comparison) feasible(at cell, before, after []*rule) bool {
	a, b := before[len(before)-1], after[len(after)-1]
	sameTrust := c.guards.sameTrust(at)
	if a != nil && disjoint(a, b, sameTrust) {
		return false
	}

	// A client's address may differ between the configs.
	admitted := c.guards.admitted(b.route)
	keepsAddress := !c.guards.trustOpens(at, admitted)
	for _, earlier := range before[:len(before)-1] {
		sameClient := earlier.clients == nil || keepsAddress && earlier.clients.Covers(admitted)
		if sameClient && c.covers(earlier, b) {
			return false
		}
	}
	return a == nil || !slices.ContainsFunc(after[:len(after)-1], func(earlier *rule) bool {
		sameClient := earlier.clients == nil || sameTrust && earlier.clients.Covers(a.clients)
		return sameClient && c.covers(earlier, a)
	})
}

// judge returns the opening if requests that reached a, which may be nil, now reach b. known holds
// the cell's rules before the change, on any listener.
func (c *comparison) judge(at cell, a, b *rule, known []*rule) (_ Opening, ok bool) {
	if !hasContent(b.Route) {
		return Opening{}, false
	}
	o := Opening{Route: b.name, Kind: Weakened, Hosts: model.HostsOf(b.Route)}
	was := c.previous[b.name]
	if was != nil {
		o.Was, o.Guarded = was.name, was.name
	}
	c.steps -= len(known) / 16
	matched := slices.ContainsFunc(known, func(r *rule) bool {
		return r.key == b.key && at.before.serves(r.route)
	})

	// A default route that responds with 404 only stands in for the lack of a route.
	if a != nil && a.route != was && !matched && a.isDefault404() && c.after.config.Routes[a.name] != nil {
		a = nil
	}
	if a != nil {
		switch reason := c.guards.weakened(at, a.route, b.route); {
		case reason == "":
		case a.route == was:
			o.Reason = reason
		case a.clients != nil && !c.guards.sameTrust(at):
			o.Reason = trustChanged
		case matched:
			o.Route, o.Was = a.name, a.name
			o.Reason = fmt.Sprintf("its requests go to route %s: %s", b.name, reason)
		default:
			o.Reason = fmt.Sprintf("takes requests from route %s: %s", a.name, reason)
		}
		if o.Reason != "" {
			o.Guarded = a.name
		}
	}
	if o.Reason == "" {
		o.Reason = c.guards.weakenedTLS(at, at.host, a.routeOr(b.route), b.route)
	}
	if o.Reason == "" && widens(at.before.GetHost(), at.after.GetHost()) {
		o.Kind, o.Reason = Unhidden, "listener "+at.after.displayName()+" accepts connections at another address"
	}

	switch {
	case o.Reason != "":
		return o, true
	case a != nil && (a.route == was || a.sameContent(b.route)):
		return o, false
	case matched:
		o.Reason = trustChanged
		return o, b.clients != nil && c.guards.trustOpens(at, b.clients)
	}
	return c.judgeNewMatch(at, o, a, b, known), true
}

// judgeNewMatch completes the opening for requests that b's earlier version did not match.
func (c *comparison) judgeNewMatch(at cell, o Opening, a, b *rule, known []*rule) Opening {
	was := c.previous[b.name]
	if was != nil && !denies(was.Route) {
		o.Reason = cmp.Or(c.guards.weakened(at, was, b.route),
			c.guards.weakenedTLS(at, model.HostsOf(was.Route)[0], was, b.route))
		if o.Reason != "" {
			return o
		}
	}

	o.Kind, o.Reason = Added, "new route"
	if was != nil {
		o.Reason = "new host or path"
		wider := was.GetPath() != b.GetPath() && b.GetMatch() == matchPrefix &&
			slices.Contains(pathChain(was.Route), b.GetPath())
		if wider || len(was.GetHosts()) > 0 && len(b.GetHosts()) == 0 {
			o.Kind, o.Reason = Unhidden, "it matches more hosts or paths"
		}
	}
	for _, hidden := range known {
		remains := hidden.route != was && equal(hidden.Route, c.after.config.Routes[hidden.name])
		reachable := a != nil && a.sharesTarget(b.route)
		if hidden.route != was && !hidden.sharesTarget(b.route) || remains && reachable {
			continue
		}
		if !at.before.serves(hidden.route) {
			o.Kind, o.Reason = Unhidden, "now served on listener "+at.after.displayName()
			continue
		}

		name := lostCondition(hidden.Route, b.Route)
		reason := "condition on " + name + " removed or changed"
		switch {
		case name == "":
		case name == "clients" || at.before.strips(name): // a client cannot choose these
			o.Kind, o.Reason = Weakened, reason
			return o
		case !remains:
			o.Kind, o.Reason = Unhidden, reason
		}
	}
	return o
}

// compareIdentities reports the routes on which clients can now send a backend a header that it trusts.
func (c *comparison) compareIdentities() {
	removed := map[[2]string]bool{} // by host and header
	for _, b := range c.after.routes {
		for _, header := range identityHeaders(b.Route) {
			for _, host := range model.HostsOf(b.Route) {
				removed[[2]string{host, header}] = true
			}
		}
	}

	for _, a := range c.before.routes {
		for _, header := range identityHeaders(a.Route) {
			for _, host := range model.HostsOf(a.Route) {
				if !removed[[2]string{host, header}] && !removed[[2]string{"", header}] {
					c.addForgeable(a, host, header)
				}
			}
		}
	}
}

// addForgeable reports the routes of a host that lead to a's backends, and do not remove a header.
func (c *comparison) addForgeable(a *route, host, header string) {
	for _, b := range c.after.routes {
		if c.steps--; c.steps < 0 {
			return
		}
		sameHost := host == "" || len(b.GetHosts()) == 0 || slices.Contains(b.GetHosts(), host)
		if was := c.previous[b.name]; was != nil && sameHost && b.sharesTarget(a) &&
			!slices.Contains(identityHeaders(b.Route), header) {
			c.add(Opening{
				Route: b.name, Reason: "clients can set the header " + header, Kind: Weakened,
				Was: was.name, Guarded: was.name, Hosts: model.HostsOf(b.Route),
			})
		}
	}
}

// identityHeaders returns the lower-case headers in which a route tells its backends who the client is.
func identityHeaders(r *resourcev1.Route) (headers []string) {
	auth := r.GetAuth()
	names := slices.Clone(auth.GetForward().GetResponseHeaders())
	for _, h := range slices.Concat(auth.GetJwt().GetClaimHeaders(), auth.GetOidc().GetClaimHeaders()) {
		names = append(names, h.GetHeader())
	}
	for _, name := range names {
		if name = strings.ToLower(name); name != "authorization" && name != "cookie" {
			headers = append(headers, name)
		}
	}
	return headers
}

// widens reports whether more clients may reach a listener whose host changes.
func widens(before, after string) bool {
	from, _ := netip.ParseAddr(before)
	to, _ := netip.ParseAddr(after)
	return before != after && before != "" && !from.IsUnspecified() && after != "localhost" && !to.IsLoopback()
}
