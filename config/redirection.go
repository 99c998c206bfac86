package config

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// maxRedirections is the maximum number of PyServe's redirect_instructions. Each of them is compared with all
// locations.
const maxRedirections = 10_000

// maxComparedExpressions is the maximum number of expressions that the targets of redirects are compared with.
const maxComparedExpressions = 100

// redirection is one of PyServe's redirect_instructions: an exact path and the target, with status 302.
type redirection struct {
	at       place
	path, to string
}

const redirectionForm = "a list such as [/old: /new]"

// redirections reads redirect_instructions, which is a list of mappings or one mapping.
func (r *reader) redirections(v value, into *[]redirection) {
	if v.node.Kind == yaml.MappingNode {
		r.redirectionPairs(v, into)
		return
	}
	if isNull(v.node) {
		return
	}
	if v.node.Kind != yaml.SequenceNode {
		r.warnf(v, "is not used: %s", wrongValue(v.node, "write "+redirectionForm))
		return
	}
	for _, item := range v.items() {
		if item.node.Kind != yaml.MappingNode {
			r.warnf(item, "is not used: %s", wrongValue(item.node, "write a path and its target, such as /old: /new"))
			continue
		}
		r.redirectionPairs(item, into)
	}
}

func (r *reader) redirectionPairs(v value, into *[]redirection) {
	for name, node := range pairs(v.node) {
		child := v.at(name.Value, node)
		if r.recordsShape(child, func() shape { return textShape }) {
			continue
		}
		at := placeOf(name, child.step)
		path, err := checkPath(name.Value, false)
		to := strings.ReplaceAll(child.node.Value, "{", "{{")
		switch {
		case err != nil:
			r.warnf(at, "is not used: %s", err)
		case child.node.Kind != yaml.ScalarNode || to == "":
			r.warnf(at, "is not used: %s", wrongValue(child.node, "write the target of the redirect, such as "+path+": /new"))
		case strings.ContainsFunc(to, notInURL) || len(to) > longestLocation:
			r.warnf(at, "is not used: %s is not the target of a redirect: write a URL or a path, without spaces", quote(child.node.Value))
		case len(*into) == maxRedirections:
			r.warnf(at, "is not used: the list has more than %d redirects: write the others as routes with redirect", maxRedirections)
			return
		default:
			if err := checkLocation(model.Template{{Literal: child.node.Value}}); err != nil {
				r.warnf(at, "is not used: %s: %s", quote(child.node.Value), err)
				continue
			}
			*into = append(*into, redirection{at, path, to})
		}
	}
}

// notInURL reports whether a character has to be percent-encoded in the target of a redirect.
func notInURL(c rune) bool { return c <= ' ' || c >= 0x7F || c == '\\' }

// redirect adds PyServe's redirects to the routes. PyServe tries locations and reverse_proxy first, so it never uses a
// redirect whose path one of them matches.
func (s *routeSet) redirect(all []redirection, locations *locationSet) {
	if len(all) == 0 {
		return
	}
	paths := slices.DeleteFunc(s.paths(), func(p routePath) bool { return p.conditional })
	var used []redirection
	entries := make(map[string]*entry)
	last := make(map[string]place, len(all))
	for _, one := range all {
		last[one.path] = one.at
	}
	for _, one := range all {
		if last[one.path] != one.at {
			s.r.warnf(one.at, "is not used: %s is also on %s, and the last one takes precedence", one.path, s.r.lineOf(last[one.path]))
			continue
		}
		e := newPathEntry(one.at, "exact", one.path)
		e.redirect = option[*resourcev1.Redirect]{&resourcev1.Redirect{To: one.to, Status: http.StatusFound}, one.at}
		at, taken := locations.find(one.path)
		if !taken {
			at, taken = paths.find(one.path)
		}
		if taken {
			s.r.warnf(one.at, "is never used, in PyServe neither: the route on %s matches %s first. To redirect anyway, write %s below server.reverse_proxy",
				s.r.lineOf(at), one.path, fmt.Sprintf("{path: %s, match: exact, redirect: {to: %q, status: 302}}", one.path, one.to))
			continue
		}
		s.add(e)
		used, entries[one.path] = append(used, one), e
	}
	served, next := s.served(), make(map[string]string, len(used))
	for _, one := range used {
		next[one.path] = one.targetPath()
	}
	for _, one := range used {
		to := next[one.path]
		switch {
		case to != "" && !served(to):
			entries[one.path].isDeadEnd = true
			s.r.warnf(one.at, "redirects to %s, which no route matches: nodes do not serve files, so write a route to a server that does", to)
		case to == one.path || to != "" && next[to] == one.path:
			s.r.warnf(one.at, "redirects back to %s in an endless loop: write another target", one.path)
		}
	}
}

// targetPath returns the normalized path of the target, or "" if the target has a host.
func (one *redirection) targetPath() string {
	if !strings.HasPrefix(one.to, "/") {
		return ""
	}
	to := strings.ReplaceAll(one.to, "{{", "{")
	if end := strings.IndexAny(to, "?#"); end >= 0 {
		to = to[:end]
	}
	path, err := checkPath(to, false)
	if err != nil {
		return ""
	}
	return path
}

// served returns a function that reports whether a route could match a path, regardless of its host and conditions.
// With more than [maxComparedExpressions] expressions, it reports true for every path.
func (s *routeSet) served() func(path string) bool {
	exact, prefixes := make(map[string]bool), make(map[string]bool)
	var expressions []*regexp.Regexp
	for _, g := range s.groups {
		switch path := g.first.path.or("/"); {
		case g.first.isUnserved:
		case g.first.match.value == "exact":
			exact[path] = true
		case g.first.match.value != "regex":
			prefixes[path] = true
		case len(expressions) < maxComparedExpressions:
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

// find returns the place of the route that matches a path. Expressions are not compared.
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

// pathMatcher is a location that has a backend or a response, or a route that is tried together with the locations.
type pathMatcher struct {
	at         place
	expression *regexp.Regexp // nil for an exact path
	path       string
}

// find returns the place of the first location that matches a path. __default__ is not compared, because it only
// matches if nothing else does.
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

// matchers returns the matcher of a location, or none for __default__ and for locations without a backend or response.
func (l *location) matchers(e *entry) []pathMatcher {
	if l.precedence() == 4 || !l.proxyPass.isSet() && !l.returned.isSet() {
		return nil
	}
	if e.match.value == "exact" {
		return []pathMatcher{{at: l.at, path: e.path.value}}
	}
	expression, err := regexp.Compile(e.path.value)
	if err != nil {
		return nil
	}
	return []pathMatcher{{at: l.at, expression: expression}}
}
