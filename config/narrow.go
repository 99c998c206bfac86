package config

import (
	"regexp"
	"slices"
)

// covering returns the route with the longest prefix that has a path, among those that get every request for their path. Nil: there is none.
func (s *routeSet) covering(path string) *routeGroup {
	for _, rule := range placesOf(path)[1:] { // the first is the exact path
		if g := s.claimant(claim{rule: rule}); g != nil {
			return g
		}
	}
	return nil
}

// tooMany reports whether it would take too long to compare so many paths with all routes. Expressions take longer.
func (s *routeSet) tooMany(paths int) bool {
	return paths*(len(s.groups)+100*int(s.regexes)) > maxReachSteps
}

// particular returns a route that matches a path, but only some of the requests for it. A route for the path alone would not get those.
func (s *routeSet) particular(path string) *routeGroup {
	return s.firstGroup(func(g *routeGroup) bool {
		e := g.first
		return (len(e.hosts.value) > 0 || len(e.listeners.value) > 0 || e.conditions().Count() > 0 || g.priority() != 0) &&
			g.matches(path)
	})
}

func (s *routeSet) firstGroup(is func(*routeGroup) bool) *routeGroup {
	if i := slices.IndexFunc(s.groups, is); i >= 0 {
		return s.groups[i]
	}
	return nil
}

// matches reports whether the path of the route matches a path.
func (g *routeGroup) matches(path string) bool {
	switch own := g.first.path.or("/"); g.first.match.value {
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

// narrow adds a route for a part of another route's paths. It forwards requests in the same way, and can have policies of its own.
func (s *routeSet) narrow(parent *routeGroup, path, match string, at place) *routeGroup {
	e := parent.first.copy()
	e.at, e.label = at, option[string]{}
	e.path, e.match = option[string]{path, at}, option[string]{match, at}
	e.backends.value = slices.Clone(parent.backends)
	own := *parent.policies
	e.policies = &own
	if s.defaults != nil && !e.stripPath.isSet() {
		e.stripPath = s.defaults.stripPath
	}
	switch above := parent.first.path.or("/"); {
	case parent.order > 0, above == "/", !e.stripPath.or(true):
		e.stripPath = option[bool]{false, at}
	case e.stripPrefix == "": // otherwise the parent is a part of another route, too
		e.stripPrefix = above
	}
	s.add(e)
	return s.byKey[e.key()]
}
