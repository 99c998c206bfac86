package config

import (
	"cmp"
	"net/http"
	"reflect"
	"regexp"
	resyntax "regexp/syntax"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/legacy"
	"github.com/pyserve/pyserve/config/syntax"
)

// locationSet holds the locations of all routing extensions.
type locationSet struct {
	all []*legacy.Location
	// matchers are checked against redirect paths. They are collected only if the config has redirects.
	matchers  []pathMatcher
	redirects bool
}

// entries converts the locations to route entries, in the Python server's matching order. Exact paths remain
// exact. Prefixes become regexes, because the Python server matches prefixes after regexes, whereas nodes match
// prefixes first.
func (s *locationSet) entries(r *reader) []*entry {
	slices.SortStableFunc(s.all, func(a, b *legacy.Location) int { return cmp.Compare(a.Kind(), b.Kind()) })
	var out []*entry
	for _, written := range s.all {
		l := &location{written}
		before := r.ErrorCount()
		e := l.entry(r)
		if r.ErrorCount() > before {
			continue
		}
		out = append(out, e)
		if s.redirects {
			s.matchers = append(s.matchers, l.matchers(e)...)
		}
	}
	return out
}

// addTo merges the locations into the routes of server.reverse_proxy. As in the Python server, location
// regexes precede route regexes.
func (s *locationSet) addTo(routes *routeSet) {
	r := routes.r
	located := s.entries(r)
	if len(located) == 0 {
		return
	}
	paths := routes.paths()
	var entries []*entry
	var moved []*routeGroup
	for _, e := range located {
		if other, ok := routes.byKey[e.key()]; ok {
			r.Errorf(e.at, "matches the same requests as the route on %s: remove one of them", r.LineOf(other.first.at))
			continue
		}
		shadow, ok := paths.shadowing(e)
		for ok && !e.isFallback() && routes.canMove(shadow) && len(moved) < maxMoved {
			moved = append(moved, shadow.group)
			routes.remove(shadow.group)
			paths = slices.DeleteFunc(paths, func(p routePath) bool { return p.group == shadow.group })
			shadow, ok = paths.shadowing(e)
		}
		if ok && !e.isFallback() {
			refuse := r.Errorf
			if e.respond.Value.GetStatus() == http.StatusNotFound {
				refuse = r.Refusef // 0.1.0 accepted this, but it leaves the backend unprotected
			}
			refuse(e.at, "the Python server matches this location first, but nodes would prefer the route on %s: "+
				"rewrite that route as a location, or remove it", r.LineOf(shadow.at))
		}
		entries = append(entries, e)
	}
	// Insert the routes that are converted to regexes between the last specific location and the fallbacks,
	// longest prefix first.
	slices.SortStableFunc(moved, func(a, b *routeGroup) int { return len(b.first.path.Or("/")) - len(a.first.path.Or("/")) })
	last := len(entries)
	for last > 0 && entries[last-1].isFallback() {
		last--
	}
	already := routes.groups
	routes.groups, routes.regexes = nil, 0
	for i, e := range entries {
		if i == last {
			s.addMoved(routes, moved)
		}
		if other, ok := routes.byKey[e.key()]; ok {
			r.Warnf(e.at, "is unreachable, even in the Python server: the location on %s matches all its requests",
				r.LineOf(other.first.at))
			continue
		}
		routes.add(e)
	}
	if last == len(entries) {
		s.addMoved(routes, moved)
	}
	for _, g := range already {
		if g.order > 0 {
			routes.regexes++
			g.order = routes.regexes
		}
	}
	routes.groups = append(routes.groups, already...)
}

// addMoved converts the given prefix routes to regex routes and appends them after the locations added so far.
func (s *locationSet) addMoved(routes *routeSet, moved []*routeGroup) {
	for _, g := range moved {
		routes.addAsRegex(g)
		if s.redirects {
			if expression, err := regexp.Compile(g.first.path.Value); err == nil {
				s.matchers = append(s.matchers, pathMatcher{at: g.first.at, expression: expression})
			}
		}
	}
}

// isFallback reports whether an entry matches every path, serves files, or has neither a backend nor a fixed
// response.
func (e *entry) isFallback() bool {
	return e.path.Value == "^/" && e.match.Value == "regex" || e.isUnserved || e.files.IsSet()
}

// routePaths is the sorted list of exact and prefix paths of routes without hosts. Nodes match these before
// regexes.
type routePaths []routePath

type routePath struct {
	path        string
	exact       bool
	conditional bool // other routes may also receive requests for this path
	at          place
	group       *routeGroup
}

func (s *routeSet) paths() routePaths {
	var out routePaths
	for _, g := range s.groups {
		if match := g.first.match.Value; match != "regex" && len(g.first.hosts.Value) == 0 {
			out = append(out, routePath{g.first.path.Or("/"), match == "exact", g.first.conditions().Count() > 0, g.first.at, g})
		}
	}
	slices.SortFunc(out, func(a, b routePath) int { return strings.Compare(a.path, b.path) })
	return out
}

// from returns the paths that sort at or after path.
func (p routePaths) from(path string) routePaths {
	i, _ := slices.BinarySearchFunc(p, path, func(r routePath, path string) int { return strings.Compare(r.path, path) })
	return p[i:]
}

// shadowing returns a route that would intercept requests for e, which must be an exact or regex route.
func (p routePaths) shadowing(e *entry) (found routePath, ok bool) {
	if e.match.Value == "exact" {
		return p.at(e.path.Value, true)
	}
	literal := literalStart(e.path.Value)
	if below := p.from(literal); len(below) > 0 && strings.HasPrefix(below[0].path, literal) {
		return below[0], true
	}
	found, ok = p.at("/", false)
	for i := 1; i <= len(literal) && !ok; i++ {
		if i == len(literal) || literal[i] == '/' {
			found, ok = p.at(literal[:i], false)
		}
	}
	return found, ok
}

func (p routePaths) at(path string, exact bool) (found routePath, ok bool) {
	for _, r := range p.from(path) {
		if r.path != path {
			break
		}
		if r.exact == exact {
			return r, true
		}
	}
	return routePath{}, false
}

// literalStart returns the literal prefix of all matches of a regex, or "" if none is known.
func literalStart(expression string) string {
	parsed, err := resyntax.Parse(expression, resyntax.Perl)
	if err != nil {
		return ""
	}
	parsed = parsed.Simplify()
	for parsed.Op == resyntax.OpConcat && parsed.Sub[0].Op == resyntax.OpConcat {
		parsed = parsed.Sub[0]
	}
	if parsed.Op != resyntax.OpConcat || parsed.Sub[0].Op != resyntax.OpBeginText {
		return ""
	}
	if literal := parsed.Sub[1]; literal.Op == resyntax.OpLiteral && literal.Flags&resyntax.FoldCase == 0 {
		return string(literal.Rune)
	}
	return ""
}

// maxMoved limits the number of routes converted to regexes, because regexes are matched sequentially.
const maxMoved = 100

// canMove reports whether a prefix route can be converted to a regex route. The route must use only config keys
// that the Python server supports.
func (s *routeSet) canMove(p routePath) bool {
	return !p.exact && s.defaults == nil && p.group.first.hasOnlyLegacyKeys() && !p.group.first.split.IsSet() &&
		reflect.ValueOf(*p.group.policies).IsZero()
}

// remove deletes a route so that addAsRegex can re-add it.
func (s *routeSet) remove(g *routeGroup) {
	delete(s.byKey, g.first.key())
	delete(s.byName, g.name)
	s.groups = slices.DeleteFunc(s.groups, func(other *routeGroup) bool { return other == g })
}

// addAsRegex converts a prefix route to a regex route and appends it. The Python server tries locations
// before server.reverse_proxy, but nodes match prefixes before regexes.
func (s *routeSet) addAsRegex(g *routeGroup) {
	e, path := g.first, g.first.path.Or("/")
	e.ownExtras().match = syntax.OptionAt("regex", e.at)
	e.path = syntax.OptionAt("^/.*", e.at)
	if path != "/" {
		e.path.Value = "^" + regexp.QuoteMeta(path) + "(?:/(?P<rest>.*))?$"
		e.forwardPath = "/{rest}"
		e.useTemplate(e.at, e.forwardPath, checkForwardPath)
	}
	if !s.r.CheckRegex(e.at, e.path.Value) {
		return
	}
	s.r.checkTemplates(e)
	s.regexes++
	g.order = s.regexes
	s.groups = append(s.groups, g)
	s.index(g, e.key(), e.rule())
}
