package opens

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/ipset"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	matchPrefix = resourcev1.PathMatch_PATH_MATCH_PREFIX
	matchExact  = resourcev1.PathMatch_PATH_MATCH_EXACT
	matchRegex  = resourcev1.PathMatch_PATH_MATCH_REGEX
)

// table ranks a config's routes like package node/route, but for a cell instead of a request.
type table struct {
	config *model.Resources
	routes []*route
	byName map[string]*route
	rules  map[place][]*rule   // in order of precedence
	pathOf map[string][]string // the literal paths, by host
}

// place is a rule's position in a table. The path is empty for regexes, and match is zero for TCP.
type place struct {
	host  string
	match resourcev1.PathMatch
	path  string
}

type route struct {
	*resourcev1.Route
	name    string
	stem    string
	clients *ipset.Set // nil for all
	targets []string   // sorted: the backends, or what the route serves itself
}

// rule is a route for one of its hosts.
type rule struct {
	*route
	host string
	key  string // the host, path and conditions
}

func newTable(config *model.Resources, include func(*resourcev1.Route) bool) *table {
	t := &table{
		config: config, byName: map[string]*route{}, rules: map[place][]*rule{}, pathOf: map[string][]string{},
	}
	for name, r := range config.Routes {
		if include(r) {
			t.routes = append(t.routes, t.route(name))
		}
	}
	slices.SortFunc(t.routes, func(a, b *route) int { return cmp.Compare(a.name, b.name) })

	for _, r := range t.routes {
		conditions := model.ConditionsOf(r.Route)
		conditions.Priority, conditions.Order = 0, 0
		for _, host := range model.HostsOf(r.Route) {
			at := place{host: host, match: r.GetMatch()}
			if r.GetTcp() != nil {
				at.match = 0
			} else if at.match != matchRegex {
				at.path = r.GetPath()
			}
			key := model.RuleText([]string{host}, at.match, r.GetPath(), conditions.String())
			t.rules[at] = append(t.rules[at], &rule{r, host, key})
			t.pathOf[host] = append(t.pathOf[host], cmp.Or(at.path, "/"))
		}
	}
	for _, rules := range t.rules {
		slices.SortStableFunc(rules, compareConditions)
	}
	return t
}

// route returns the named route, which must exist.
func (t *table) route(name string) *route {
	if r := t.byName[name]; r != nil {
		return r
	}

	m := t.config.Routes[name]
	r := &route{Route: m, name: name, stem: model.PathStem(m)}
	r.clients, _ = ipset.Of(m.GetClients()) // the parser has validated them
	for _, pool := range t.config.PoolsOf(m) {
		for _, b := range pool.GetBackends() {
			r.targets = append(r.targets, model.BackendAddress(b))
		}
	}
	if files := m.GetFiles(); r.targets == nil {
		r.targets = []string{
			files.GetSite() + files.GetNodeDir() + "\n" + m.GetRespond().GetBody() + m.GetRedirect().GetTo(),
		}
	}
	slices.Sort(r.targets)
	t.byName[name] = r
	return r
}

// compareConditions orders the rules of one host and path.
func compareConditions(a, b *rule) int {
	x, y := model.ConditionsOf(a.Route), model.ConditionsOf(b.Route)
	return cmp.Or(cmp.Compare(x.Order, y.Order), y.Count()-x.Count(),
		a.clients.Size().Compare(b.clients.Size()), cmp.Compare(x.String(), y.String()))
}

// hosts returns the hosts that the routes and the entries of client_auth list, and "".
func (t *table) hosts() []string {
	hosts := append(slices.Collect(maps.Keys(t.pathOf)), "")
	for _, entry := range t.config.Listener.GetClientAuthRules() {
		hosts = append(hosts, entry.GetHosts()...)
	}
	return hosts
}

// paths returns the literal paths of the routes that match a host, and "/".
func (t *table) paths(host string) []string {
	paths := []string{"/"}
	for pattern := range model.HostsAround(host) {
		paths = append(paths, t.pathOf[pattern]...)
	}
	return paths
}

// matching returns the rules that may match a cell's host and path on any listener, the most specific
// first. Only [listener.candidates] orders regexes and priorities.
func (t *table) matching(at cell) (rules []*rule) {
	for host := range model.HostsAround(at.host) {
		rules = append(rules, t.rules[place{host: host}]...)
		if !at.below {
			rules = append(rules, t.rules[place{host, matchExact, at.path}]...)
		}
		for path := at.path; ; path = model.ParentPath(path) {
			rules = append(rules, t.rules[place{host, matchPrefix, path}]...)
			if path == "/" {
				break
			}
		}
		for _, r := range t.rules[place{host, matchRegex, ""}] {
			if strings.HasPrefix(at.path, r.stem) || at.below && strings.HasPrefix(r.stem, at.path) {
				rules = append(rules, r)
			}
		}
	}
	return rules
}

// listener is a listener of one config.
type listener struct {
	*resourcev1.Listener
	name   string
	config *model.Resources
	// entries holds the rules of client_auth, and first the index of the first one for each host.
	entries []*resourcev1.ClientAuthRule
	first   map[string]int
	// subjectHeaders holds the lower-case headers that are removed from all requests.
	subjectHeaders []string
}

func (t *table) listener(name string) *listener {
	main := t.config.Listener
	l := &listener{Listener: t.config.Listeners()[name], name: name, config: t.config, first: map[string]int{}}
	if l.GetHttpsRedirect() {
		name = model.ListenerName // its clients end up there
	}

	l.entries = main.GetClientAuthRules()
	if settings := cmp.Or(l.GetClientAuth(), main.GetClientAuth()); settings != nil {
		l.entries = []*resourcev1.ClientAuthRule{{Settings: settings}}
	}
	for i, entry := range slices.Backward(l.entries) {
		for _, header := range model.CertificateHeaders(entry.GetSettings()) {
			l.subjectHeaders = append(l.subjectHeaders, strings.ToLower(header))
		}
		if len(entry.GetListeners()) > 0 && !slices.Contains(entry.GetListeners(), name) {
			continue
		}
		for _, host := range model.HostsOf(&resourcev1.Route{Hosts: entry.GetHosts()}) {
			l.first[host] = i
		}
	}
	return l
}

func (l *listener) displayName() string { return model.ListenerDisplayName(l.name) }

func (l *listener) strips(header string) bool {
	return slices.Contains(l.subjectHeaders, strings.ToLower(header))
}

// serves counts the routes to which a listener redirects.
func (l *listener) serves(r *route) bool {
	return l.Listener != nil && model.Serves(l.name, l.Listener, r.Route) ||
		l.GetHttpsRedirect() && len(r.GetListeners()) == 0
}

// certificateRule returns the entry of client_auth that a host's requests to a route must pass, or nil.
func (l *listener) certificateRule(host string, r *route) *resourcev1.ClientAuthRule {
	best := len(l.entries)
	for pattern := range model.HostsAround(host) {
		if i, ok := l.first[pattern]; ok {
			best = min(best, i)
		}
	}
	if best == len(l.entries) {
		return nil
	}

	entry := l.entries[best]
	secure := model.HasTLS(l.Listener) || l.GetHttpsRedirect() && len(r.GetListeners()) == 0
	switch {
	case r.GetTcp() != nil && !r.GetTcp().GetSsl():
		return nil
	case !secure && (len(entry.GetHosts()) == 0 || entry.GetSettings().GetMode() != modeRequire):
		return nil
	}
	return entry
}

// candidates returns the rules that may win a cell's requests, in order of precedence. matching is
// the result of [table.matching].
func (l *listener) candidates(matching []*rule) (rules []*rule) {
	for _, r := range matching {
		switch {
		case !l.serves(r.route):
		case r.GetTcp() == nil:
			rules = append(rules, r)
		case len(r.GetTcp().GetSni()) == 0, model.HasTLS(l.Listener), l.GetTcp():
			return []*rule{r}
		}
	}

	for start := 0; start < len(rules); {
		end := start + 1
		for end < len(rules) && rules[end].GetMatch() == matchRegex && rules[start].GetMatch() == matchRegex &&
			rules[end].host == rules[start].host {
			end++
		}
		sortRegexes(rules[start:end])
		start = end
	}
	slices.SortStableFunc(rules, func(a, b *rule) int { return cmp.Compare(b.GetPriority(), a.GetPriority()) })

	if i := slices.IndexFunc(rules, (*rule).matchesCell); i >= 0 {
		return rules[:i+1]
	}
	return rules
}

// sortRegexes orders a host's regex rules. Those with the same regex follow the first one.
func sortRegexes(rules []*rule) {
	if len(rules) < 2 {
		return
	}
	type group struct {
		regex    string
		priority int32
	}
	first := map[group]uint32{}
	for _, r := range rules {
		g := group{r.GetPath(), r.GetPriority()}
		first[g] = min(cmp.Or(first[g], r.GetOrder()), r.GetOrder())
	}
	slices.SortStableFunc(rules, func(a, b *rule) int {
		return cmp.Compare(first[group{a.GetPath(), a.GetPriority()}],
			first[group{b.GetPath(), b.GetPriority()}])
	})
}

// matchesCell reports whether a rule matches all requests of a cell if it matches any.
func (r *rule) matchesCell() bool {
	return r.GetMatch() != matchRegex && model.ConditionsOf(r.Route).Count() == 0
}

// matchKey returns "" if r is nil.
func (r *rule) matchKey() string {
	if r == nil {
		return ""
	}
	return r.key
}

// routeOr returns r's route, or other if r is nil.
func (r *rule) routeOr(other *route) *route {
	if r == nil {
		return other
	}
	return r.route
}

func (r *route) sharesTarget(other *route) bool {
	return slices.ContainsFunc(r.targets, func(target string) bool {
		_, found := slices.BinarySearch(other.targets, target)
		return found
	})
}

// sameContent reports whether a client gains nothing by reaching one route instead of the other.
func (r *route) sameContent(other *route) bool {
	return r.sharesTarget(other) && equal(r.GetRequestHeaders(), other.GetRequestHeaders()) &&
		equal(r.GetRewrite(), other.GetRewrite()) && r.GetPreserveHost() == other.GetPreserveHost() &&
		r.strippedPath() == other.strippedPath() && r.GetForwardPath() == other.GetForwardPath()
}

func (r *route) strippedPath() string {
	if !r.GetStripPath() {
		return ""
	}
	return strings.TrimSuffix(r.GetPath(), "/")
}

func (r *route) isDefault404() bool {
	return r.GetRespond().GetStatus() == http.StatusNotFound && len(r.GetHosts()) == 0 && r.GetPath() == "/" &&
		r.GetMatch() == matchPrefix && model.ConditionsOf(r.Route).Count() == 0
}
