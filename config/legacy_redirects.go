package config

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/legacy"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// maxComparedRegexes limits the number of regexes that redirect targets are checked against.
const maxComparedRegexes = 100

// redirect adds routes for the Python server's redirects. The Python server matches locations and reverse_proxy
// routes first, so a redirect is unreachable if a location or route matches its path.
func (s *routeSet) redirect(all []legacy.Redirect, locations *locationSet) {
	if len(all) == 0 {
		return
	}
	paths := slices.DeleteFunc(s.paths(), func(p routePath) bool { return p.conditional })
	var used []legacy.Redirect
	entries := make(map[string]*entry)
	last := make(map[string]place, len(all))
	for _, one := range all {
		last[one.Path] = one.At
	}
	for _, one := range all {
		if last[one.Path] != one.At {
			s.r.Warnf(one.At, "has no effect: %s is also defined on %s, and the last entry takes precedence",
				one.Path, s.r.LineOf(last[one.Path]))
			continue
		}
		e := newPathEntry(one.At, "exact", one.Path)
		e.redirect = syntax.OptionAt(&resourcev1.Redirect{To: one.To, Status: http.StatusFound}, one.At)
		at, taken := locations.find(one.Path)
		if !taken {
			at, taken = paths.find(one.Path)
		}
		if taken {
			s.r.Warnf(one.At, "is unreachable, even in the Python server: "+
				"the route on %s matches %s first. To redirect anyway, add %s under server.reverse_proxy",
				s.r.LineOf(at), one.Path, fmt.Sprintf("{path: %s, match: exact, redirect: {to: %q, status: 302}}",
					one.Path, one.To))
			continue
		}
		s.add(e)
		used, entries[one.Path] = append(used, one), e
	}
	served, next := s.served(), make(map[string]string, len(used))
	for _, one := range used {
		next[one.Path] = one.TargetPath()
	}
	for _, one := range used {
		to := next[one.Path]
		switch {
		case to != "" && !served(to):
			entries[one.Path].isDeadEnd = true
			s.r.Warnf(one.At, "redirects to %s, which no route matches: "+
				"add a route, or set server.serve_static: true to publish static_dir", to)
		case to == one.Path || to != "" && next[to] == one.Path:
			s.r.Warnf(one.At, "creates a redirect loop back to %s: use a different target", one.Path)
		}
	}
}

// served returns a function that reports whether any route could match a path, ignoring hosts and conditions.
// With more than [maxComparedRegexes] regexes, the function always returns true.
func (s *routeSet) served() func(path string) bool {
	exact, prefixes := make(map[string]bool), make(map[string]bool)
	var expressions []*regexp.Regexp
	for _, g := range s.groups {
		switch path := g.first.path.Or("/"); {
		case g.first.isUnserved:
		case g.first.match.Value == "exact":
			exact[path] = true
		case g.first.match.Value != "regex":
			prefixes[path] = true
		case len(expressions) < maxComparedRegexes:
			if expression, err := regexp.Compile(path); err == nil {
				expressions = append(expressions, expression)
			}
		default:
			return func(string) bool { return true }
		}
	}
	return func(path string) bool {
		if exact[path] || prefixes["/"] {
			return true
		}
		for end := len(path); end > 0; end = strings.LastIndexByte(path[:end], '/') {
			if prefixes[path[:end]] {
				return true
			}
		}
		return slices.ContainsFunc(expressions, func(e *regexp.Regexp) bool { return e.MatchString(path) })
	}
}

// find returns the position of the route that matches path, ignoring regex routes.
func (p routePaths) find(path string) (at place, ok bool) {
	found, ok := p.at(path, true)
	for end := len(path); end > 0 && !ok; end = strings.LastIndexByte(path[:end], '/') {
		found, ok = p.at(path[:end], false)
	}
	if !ok {
		found, ok = p.at("/", false)
	}
	return found.at, ok
}

// pathMatcher matches request paths against a location that has a backend or fixed response, or against a prefix
// route that was converted to a regex route.
type pathMatcher struct {
	at         place
	expression *regexp.Regexp // nil for an exact path
	path       string
}

// find returns the config file position of the first location that matches path. It skips the __default__
// location, which is only a fallback.
func (s *locationSet) find(path string) (place, bool) {
	i := slices.IndexFunc(s.matchers, func(m pathMatcher) bool {
		if m.expression == nil {
			return m.path == path
		}
		return m.expression.MatchString(path)
	})
	if i < 0 {
		return place{}, false
	}
	return s.matchers[i].at, true
}

// matchers returns the location's path matchers, or nil for __default__ and for locations without a backend or
// response.
func (l *location) matchers(e *entry) []pathMatcher {
	if l.Kind() == legacy.DefaultPattern || !l.ProxyPass.IsSet() && !l.Return.IsSet() {
		return nil
	}
	if e.match.Value == "exact" {
		return []pathMatcher{{at: l.At, path: e.path.Value}}
	}
	expression, err := regexp.Compile(e.path.Value)
	if err != nil {
		return nil
	}
	return []pathMatcher{{at: l.At, expression: expression}}
}
