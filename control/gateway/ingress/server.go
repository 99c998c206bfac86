package ingress

import (
	"cmp"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/control/gateway/nginx"
	"github.com/pyserve/pyserve/control/gateway/translate"
)

type serverKey struct {
	gateway types.NamespacedName
	host    string
}

// serverInput holds everything that a server depends on.
type serverInput struct {
	serverKey
	source  string        // the host of the rules, which differs from host for an alias
	members []*conversion // oldest first
	// wildcardTLS is set if a wildcard that covers the host has TLS.
	wildcardTLS bool
	// inner has the servers with refused paths whose requests can fall through to this one.
	inner []*server
}

func (in *serverInput) equal(other *serverInput) bool {
	return in.source == other.source && in.wildcardTLS == other.wildcardTLS &&
		slices.Equal(in.members, other.members) && slices.Equal(in.inner, other.inner)
}

// server is what the Ingresses of one host mean together, like a server block of nginx. It is immutable.
type server struct {
	*serverInput
	// ingress-nginx reads all paths as regexes if wasRegex is set. isRegex is the same, unless only refused
	// Ingresses cause it, and another namespace has a path. regexIn has the namespaces that cause it.
	wasRegex, isRegex bool
	regexIn           map[string]bool

	order []*location // in the order in which ingress-nginx tries them
	// blocked has the members that are refused because of another member, with the reason.
	blocked map[*conversion]string
	guards  []guard

	hostState
	routes   map[routeKey]*translate.IngressRoute
	warnings map[*conversion][]Warning
}

type routeKey struct {
	owner            *conversion
	yields, fallback bool
}

func newServer(in *serverInput) *server {
	s := &server{
		serverInput: in, blocked: map[*conversion]string{}, routes: map[routeKey]*translate.IngressRoute{},
		warnings: map[*conversion][]Warning{},
	}
	var all []*location
	for _, c := range s.members {
		if c.annotations.Canary == nil {
			all = append(all, c.paths[s.source]...)
		}
	}
	if fallback := s.defaultLocation(); fallback != nil {
		all = append(all, fallback)
	}
	s.findRegexes(all)
	s.findBlocked(all)
	s.sort(all)
	s.findGuards()
	if s.members[0].compatible() {
		s.addHost()
	} else if s.source == s.host {
		s.addPlainRules()
	}
	return s
}

// keepRoutesOf reuses the unchanged routes of an earlier server, which may be nil. Package translate then
// does not compile them again, however many Ingresses share the host.
func (s *server) keepRoutesOf(earlier *server) {
	if earlier == nil {
		return
	}
	for key, route := range s.routes {
		if old := earlier.routes[key]; reflect.DeepEqual(old, route) {
			s.routes[key] = old
		}
	}
}

func (s *server) findRegexes(all []*location) {
	s.regexIn = map[string]bool{}
	for _, l := range all {
		if l.owner.annotations.IsRegex(l.path) && !(l.isDefault && (s.source == "" || hasRoot(all))) {
			s.regexIn[l.owner.in.Namespace], s.wasRegex = true, true
			s.isRegex = s.isRegex || !l.owner.refused
		}
	}
	isOfOthers := func(l *location) bool { return !l.isDefault && !s.regexIn[l.owner.in.Namespace] }
	s.isRegex = s.isRegex || s.wasRegex && !slices.ContainsFunc(all, isOfOthers)
}

func hasRoot(locations []*location) bool {
	return slices.ContainsFunc(locations, func(l *location) bool {
		return l.path == "/" && !l.isExact() && !l.isDefault
	})
}

// defaultLocation returns the location for requests that match no path, or nil.
func (s *server) defaultLocation() (winner *location) {
	for _, l := range s.defaultCandidates() {
		switch {
		case winner == nil:
			winner = l
		case l.owner.in.UID == baseUID:
		case s.source != "" && l.owner.compatible(): // only the first Ingress of a host decides
		case s.displaces(l, winner):
			winner = l
		case s.source != "":
			s.reportConflict(l, winner, "default backend")
		case len(l.owner.hosts) == 0:
			s.warnf(l.owner, ReasonConflict,
				"the default backend is not used: the Ingress %s has precedence",
				nameOf(winner.owner.in))
		}
	}
	return winner
}

// defaultCandidates returns the members' default locations in order of precedence.
func (s *server) defaultCandidates() (candidates []*location) {
	for _, c := range s.members {
		l := c.defaults[s.source]
		if s.source == "" && (!c.refused || len(c.hosts) == 0) { // a 503 must not spread to other hosts
			l = c.catchAll
		}
		if l != nil && c.annotations.Canary == nil {
			candidates = append(candidates, l)
		}
	}

	// An Ingress without rules exists only to provide the default backend, so it precedes older
	// ones with rules.
	rank := func(l *location) int {
		if l.owner.in.UID == baseUID {
			return 2
		}
		return min(1, len(l.owner.hosts))
	}
	slices.SortStableFunc(candidates, func(a, b *location) int { return rank(a) - rank(b) })
	return candidates
}

// displaces reports whether a location takes a path from an older one. A refused Ingress never
// affects another namespace.
func (s *server) displaces(newer, older *location) bool {
	return s.refuses(older) && !s.refuses(newer) && newer.owner.in.Namespace != older.owner.in.Namespace
}

// refuses reports whether the location must not be served.
func (s *server) refuses(l *location) bool {
	// Certificates must still be renewed.
	return l.owner.refused || s.blocked[l.owner] != "" && !strings.HasPrefix(l.path, nginx.ChallengePath)
}

// sort sets the order of the locations, and drops those whose path an older one has.
func (s *server) sort(all []*location) {
	type key struct {
		path  string
		exact bool
	}
	index := make(map[key]int, len(all))
	for _, l := range all {
		i, taken := index[key{l.path, l.isExact()}]
		switch {
		case !taken:
			index[key{l.path, l.isExact()}] = len(s.order)
			s.order = append(s.order, l)
		case l.isDefault:
		case s.displaces(l, s.order[i]):
			s.order[i] = l
		case l.owner.compatible():
			s.reportConflict(l, s.order[i], describe(l.plainMatch().kind, l.path))
		}
	}

	isRoot := func(l *location) bool { return l.path == "/" && !l.isExact() }
	slices.SortStableFunc(s.order, func(a, b *location) int {
		order := cmp.Or(cmp.Compare(len(b.path), len(a.path)), cmp.Compare(b.path, a.path))
		switch {
		case order != 0 || a.isExact() == b.isExact():
			return order
		case s.wasRegex && !isRoot(a) && !isRoot(b):
			return 0
		case a.isExact() == s.wasRegex: // as a regex, the prefix "/" precedes the exact path
			return 1
		}
		return -1
	})
}

func describe(kind gatewayv1.PathMatchType, path string) string {
	if kind == exact {
		return "exact path " + path
	}
	return "prefix " + path
}

func (s *server) reportConflict(loser, winner *location, what string) {
	if loser.owner != winner.owner {
		s.warnf(loser.owner, ReasonConflict, "the %s of %s is not used: the older Ingress %s also has it",
			what, s.displayName(), nameOf(winner.owner.in))
	}
}

func (s *server) displayName() string { return cmp.Or(s.host, "all hosts") }

func (s *server) warnf(c *conversion, reason, format string, args ...any) {
	if w := (Warning{reason, fmt.Sprintf(format, args...)}); !slices.Contains(s.warnings[c], w) {
		s.warnings[c] = append(s.warnings[c], w)
	}
}

// addPlainRules adds the rules of a host without compatibility.
func (s *server) addPlainRules() {
	winners := map[match]*location{}
	var all []*location
	for _, c := range s.members {
		for _, l := range c.paths[s.source] {
			all = append(all, l)
			m := l.plainMatch()
			// In ingress-nginx, a canary takes no path from its main Ingress.
			if first := winners[m]; first == nil || s.displaces(l, first) ||
				first.owner.annotations.Canary != nil && c.annotations.Canary == nil {
				winners[m] = l
			} else {
				s.reportConflict(l, first, describe(m.kind, m.path))
			}
		}
	}

	for _, l := range all {
		if m := l.plainMatch(); winners[m] == l {
			s.addRule(l, translate.IngressRule{Match: m.kind, Path: m.path}, l.action)
		}
	}
	if l := s.defaultLocation(); l != nil {
		s.addRule(l, translate.IngressRule{Match: prefix, Path: "/", Fallback: true}, l.action)
	}
}

// addRule adds a rule for a location, which responds with 503 instead if the location is refused.
func (s *server) addRule(l *location, rule translate.IngressRule, actions ...translate.IngressAction) {
	rule.Name = cmp.Or(rule.Name, l.name)
	refused := s.refuses(l)
	switch {
	case refused && l.isDefault && l.service == "":
		rule.Actions = append(s.guardActions(l), respond(http.StatusNotFound))
	case refused:
		rule.Actions = []translate.IngressAction{
			{Options: translate.Unavailable(http.StatusServiceUnavailable)},
		}
	default:
		rule.Actions = append(s.guardActions(l), actions...)
	}

	route := s.route(routeKey{l.owner, refused || l.isDefault && l.owner.compatible(), rule.Fallback})
	route.Rules = append(route.Rules, rule)
}

func (s *server) route(key routeKey) *translate.IngressRoute {
	if s.routes[key] == nil {
		s.routes[key] = newRoute(key.owner.in, s.serverKey)
		s.routes[key].Yields = key.yields
	}
	return s.routes[key]
}

func newRoute(in *networkingv1.Ingress, at serverKey) *translate.IngressRoute {
	route := &gatewayv1.HTTPRoute{
		ObjectMeta: metav1.ObjectMeta{Namespace: in.Namespace, Name: in.Name,
			CreationTimestamp: in.CreationTimestamp},
	}
	route.Spec.ParentRefs = []gatewayv1.ParentReference{{
		Namespace: new(gatewayv1.Namespace(at.gateway.Namespace)),
		Name:      gatewayv1.ObjectName(at.gateway.Name),
	}}
	if at.host != "" {
		route.Spec.Hostnames = []gatewayv1.Hostname{gatewayv1.Hostname(at.host)}
	}
	return &translate.IngressRoute{HTTPRoute: route}
}
