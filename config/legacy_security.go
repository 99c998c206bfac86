package config

import (
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/legacy"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// covering returns the unconditional prefix route that is the longest match for path, or nil.
func (s *routeSet) covering(path string) *routeGroup {
	for _, rule := range matchingRules(path)[1:] { // the first is the exact path
		if g := s.claimant(claim{rule: rule}); g != nil {
			return g
		}
	}
	return nil
}

// tooExpensive reports whether checking the given number of paths against all routes would exceed maxReachSteps.
// Regex routes are weighted more heavily.
func (s *routeSet) tooExpensive(paths int) bool {
	return paths*(len(s.groups)+100*int(s.regexes)) > maxReachSteps
}

// partialMatch returns a route that matches path but also has a host, listener, condition or priority, or nil if
// there is no such route. Requests that match such a route would bypass a route added for the path alone.
func (s *routeSet) partialMatch(path string) *routeGroup {
	return s.firstGroup(func(g *routeGroup) bool {
		e := g.first
		return (len(e.hosts.Value) > 0 || len(e.listeners.Value) > 0 || e.conditions().Count() > 0 || g.priority() != 0) &&
			g.matches(path)
	})
}

func (s *routeSet) firstGroup(is func(*routeGroup) bool) *routeGroup {
	if i := slices.IndexFunc(s.groups, is); i >= 0 {
		return s.groups[i]
	}
	return nil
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
		return isBelow(path, own)
	}
}

// narrow adds a route for a subset of parent's paths. It forwards requests like parent but can have separate
// policies.
func (s *routeSet) narrow(parent *routeGroup, path, match string, at place) *routeGroup {
	e := parent.first.copy()
	e.at, e.label = at, option[string]{}
	e.path, e.match = syntax.OptionAt(path, at), syntax.OptionAt(match, at)
	e.backends.Value = slices.Clone(parent.backends)
	own := *parent.policies
	e.policies = &own
	if s.defaults != nil && !e.stripPath.IsSet() {
		e.stripPath = s.defaults.stripPath
	}
	switch above := parent.first.path.Or("/"); {
	case parent.order > 0, above == "/", !e.stripPath.Or(true):
		e.stripPath = syntax.OptionAt(false, at)
	case e.stripPrefix == "": // otherwise parent is itself a narrowed route
		e.stripPrefix = above
	}
	s.add(e)
	return s.byKey[e.key()]
}

// protect requires basic authentication for each location. As in the Python server, only the exact path is
// protected. The Python server protects only its static files; since a backend now serves those files, the route
// must enforce the password.
func (s *routeSet) protect(locations []legacy.PasswordLocation) {
	if s.tooExpensive(len(locations)) {
		s.r.Restrictf(locations[0].At, "too many locations and routes to compare: set auth in the routes")
		return
	}
	for _, l := range locations {
		auth := syntax.OptionAt(l.Auth, l.At)
		if other := s.partialMatch(l.Path); other != nil {
			s.r.Restrictf(l.At, "the route on %s matches some of these requests: set auth in that route, "+
				"or add a route for %s with the same conditions", s.r.LineOf(other.first.at), l.Path)
			continue
		}
		if own := s.claimant(claim{rule: matchingRules(l.Path)[0]}); own != nil { // a route for exactly this path
			if !own.auth.IsSet() {
				own.ownPolicies()
				own.auth = auth
			}
			continue
		}
		parent := s.covering(l.Path)
		if parent == nil {
			parent = s.matching(l.Path)
		}
		if parent == nil {
			s.r.Warnf(l.At, "no route matches this path, and server.serve_static is off: authenticated requests get 404")
			e := newPathEntry(l.At, "exact", l.Path)
			e.isUnserved = true
			e.respond, e.auth = syntax.OptionAt(&resourcev1.Respond{Status: 404}, l.At), auth
			s.add(e)
			continue
		}
		if len(parent.first.groups()) > 0 || parent.first.forwardPath != "" {
			s.r.Restrictf(l.At, "the route on %s matches these requests: add a route for %s with auth",
				s.r.LineOf(parent.first.at), l.Path)
			continue
		}
		if g := s.narrow(parent, l.Path, "exact", l.At); g != nil &&
			g.auth.Value == nil { // auth: off covers only the parent's other paths
			g.ownPolicies()
			g.auth = auth
		}
	}
}

// matching returns the first regex route that matches path.
func (s *routeSet) matching(path string) *routeGroup {
	return s.firstGroup(func(g *routeGroup) bool { return g.order > 0 && !g.first.isUnserved && g.matches(path) })
}

// applyTo adds the policies to a route. The route's options and server.defaults take precedence.
func (s *securitySettings) applyTo(g *routeGroup) {
	if s == nil || !s.Rate.IsSet() && len(s.Rules) == 0 && !s.Ip.IsSet() && !s.Cors.IsSet() && len(s.Headers) == 0 {
		return
	}
	g.ownPolicies()
	if !g.rateLimit.IsSet() {
		g.rateLimit = s.rateFor(g)
	}
	if !g.ip.IsSet() {
		g.ip = s.Ip
	}
	if !g.cors.IsSet() {
		g.cors = s.Cors
	}
	s.addHeaders(g)
}

// rateFor returns the rate limit of the rule with the longest path prefix that covers the entire route, or else
// the global limit.
func (s *securitySettings) rateFor(g *routeGroup) option[*resourcev1.RateLimit] {
	if len(s.Rules) == 0 {
		return s.Rate
	}
	start := g.first.path.Or("/")
	if g.order > 0 {
		start = regexPrefixOf(start).literal
	}
	for _, rule := range s.Rules {
		if isBelow(start, rule.Path) {
			return syntax.OptionAt(rule.Limit, rule.At)
		}
	}
	return s.Rate
}

// isBelow reports whether path equals prefix or lies under it.
func isBelow(path, prefix string) bool {
	return path == prefix || strings.HasPrefix(path, strings.TrimSuffix(prefix, "/")+"/")
}

// addHeaders sets the security headers on a route's responses, except for headers that the route already
// edits.
func (s *securitySettings) addHeaders(g *routeGroup) {
	if len(s.Headers) == 0 {
		return
	}
	edits := &resourcev1.FieldEdits{}
	if own := g.responseHeaders.Value; own != nil {
		edits = proto.CloneOf(own)
	}
	changed := make(map[string]bool)
	for _, f := range slices.Concat(edits.Set, edits.Add) {
		changed[strings.ToLower(f.Name)] = true
	}
	for _, f := range edits.Replace {
		changed[strings.ToLower(f.Name)] = true
	}
	for _, name := range edits.Remove {
		changed[name] = true
	}
	for _, f := range s.Headers {
		if !changed[strings.ToLower(f.Name)] {
			edits.Set = append(edits.Set, f)
		}
	}
	slices.SortFunc(edits.Set, byFieldName)
	if g.responseHeaders.Value = edits; !g.responseHeaders.IsSet() {
		g.responseHeaders.At = g.first.at
	}
}

// narrow adds a more specific route for each rate limit rule that covers only part of an existing route.
func (s *securitySettings) narrow(routes *routeSet) {
	if routes.tooExpensive(len(s.Rules)) {
		routes.r.Restrictf(s.Rules[0].At, "too many rules and routes to compare: set rate_limit in the routes")
		return
	}
	for _, rule := range s.Rules {
		parent, partialMatch := routes.covering(rule.Path), routes.partialMatch(rule.Path)
		switch {
		case partialMatch != nil:
			routes.r.Restrictf(rule.At, "the route on %s matches only some of these requests: "+
				"set rate_limit in that route and in a route for %s", routes.r.LineOf(partialMatch.first.at), rule.Path)
		case parent == nil:
			s.warnPartial(routes, rule)
		case parent.first.path.Or("/") != rule.Path:
			routes.narrow(parent, rule.Path, "prefix", rule.At)
		}
	}
}

// warnPartial warns about regex routes that a rate limit rule covers only in part.
func (s *securitySettings) warnPartial(routes *routeSet, rule legacy.RateRule) {
	for _, g := range routes.groups {
		if g.order > 0 && isBelow(rule.Path, regexPrefixOf(g.first.path.Value).literal) && !g.first.isUnserved {
			routes.r.Warnf(rule.At, "the location on %s also matches other paths and keeps its own rate limit: "+
				"add a location for %s", routes.r.LineOf(g.first.at), rule.Path)
			return
		}
	}
}

// securitySettings applies the Python server's security settings to routes.
type securitySettings struct{ legacy.Security }

// legacyHeaders reads the response headers of the Python server's security_headers.
func (r *reader) legacyHeaders(v value) []*resourcev1.Field {
	e := newEntry(v.Where())
	headers := headerDecoder{r.fileReader}.fields(v, &fieldEdits{entry: e, rules: responseFields}, false)
	r.checkTemplates(e)
	return headers
}
