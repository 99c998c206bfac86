package config

import (
	"cmp"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/visible"
)

// extensionSettings is one item of extensions, as written.
type extensionSettings struct {
	kind, source option[string]
	config       option[value]
}

// extensionSection declares PyServe's extensions. Only the type routing configures the proxy.
var extensionSection = section[extensionSettings]{
	form: "a mapping such as {type: routing, config: {regex_locations: {}}}",
	keys: []key[extensionSettings]{
		{name: "type", form: "routing", about: "other extensions of PyServe are not used and yield a warning, or an error if they restrict access",
			read: func(r *reader, v value, e *extensionSettings) {
				take(&e.kind, v, func(v value) (string, bool) { return r.text(v, "routing") })
			}},
		{name: "config", form: "section", about: "of type routing: its `regex_locations`",
			read: func(r *reader, v value, e *extensionSettings) {
				if r.recordsShape(v, func() shape { return shape{"anyOf": []shape{routingSection.shape(r), {"type": "object"}}} }) {
					return
				}
				e.config = option[value]{v, v.where()}
			}},
		{name: "source", form: "file name", about: "instead of config: a YAML file with the `type` and `config` of this extension; read next to the document and sent along with it",
			read: func(r *reader, v value, e *extensionSettings) {
				take(&e.source, v, func(v value) (string, bool) { return r.text(v, "the path of a YAML file") })
			}},
		{name: "enabled", use: unused, note: notSwitchable},
		{name: "regex_locations", use: misplaced, note: "write it below config"},
	},
}

const notSwitchable = "PyServe and the cluster ignore this key: to switch an extension off, delete it"

var routingSection = section[locationSet]{
	form: `a mapping such as {regex_locations: {"=/health": {return: "200 OK"}}}`,
	keys: []key[locationSet]{
		{name: "regex_locations", form: "mapping of patterns to locations", about: "which requests go where",
			read: func(r *reader, v value, s *locationSet) { r.locations(v, s) }},
		{name: "enabled", use: unused, note: notSwitchable},
		{name: "locations", use: misplaced, note: "write regex_locations"},
	},
}

// extensions reads the list of extensions.
func (r *reader) extensions(v value, into *locationSet, security *securitySettings) {
	r.list(v, "a list such as [{type: routing, config: {regex_locations: {}}}]", func(item value) {
		var e extensionSettings
		if !extensionSection.read(r, item, &e) {
			return
		}
		switch kind := r.extensionKind(&e); {
		case !e.kind.isSet():
			r.errorf(item, "has no type: write type: routing")
		case kind == "routing":
			if config := r.sourced(&e); config.isSet() {
				routingSection.read(r, config.value, into)
			}
		case kind == "security":
			if config := r.sourced(&e); config.isSet() {
				r.security(config.value, security)
			}
		case kind != "" && (accessRule(kind) != "" || restrictionBy(kind) != "" && restrictionBy(kind) != noSuchRule):
			if !e.config.isSet() || r.isActive(e.config.value) {
				r.restrictf(e.kind.at, "the cluster does not use the extension %s of PyServe, which restricts access: restrict it on the backend, and delete this", quote(kind))
			}
		case kind != "" && kind != "caching" && kind != "monitoring" && e.config.isSet() && r.refuseRestrictions(e.config.value):
		case kind != "":
			r.warnf(e.kind.at, "the cluster does not use the extension %s of PyServe", quote(kind))
		}
	})
}

// extensionKind returns the type of an extension. It reports a misspelled "routing" and returns "".
func (r *reader) extensionKind(e *extensionSettings) string {
	kind := e.kind.value
	guess := visible.Nearest(kind, []string{"routing", "router", "routes", "security", "caching", "monitoring"})
	if e.config.isSet() && slices.ContainsFunc([]string{"rate_limiting", "ip_filtering", "csrf_protection", "security_headers"}, e.config.value.has) {
		guess = "security" // a type that only looks like it, such as in full-width letters, must not drop the settings
	}
	routes := guess == "routing" || guess == "router" || guess == "routes" || e.config.isSet() && e.config.value.has("regex_locations")
	switch {
	case kind == "routing" || !routes && guess != "security":
		return kind
	case routes:
		r.warnf(e.kind.at, "%s is not an extension, so it is not used: did you mean routing?", quote(kind))
		return ""
	}
	return guess
}

// locations reads the locations of one extension.
func (r *reader) locations(v value, into *locationSet) {
	switch {
	case isNull(v.node):
		return
	case v.node.Kind != yaml.MappingNode:
		r.wrongValue(v, `write a mapping such as {"=/health": {return: "200 OK"}}`)
		return
	}
	for name, node := range pairs(v.node) {
		child := v.at(name.Value, node)
		l := &location{at: placeOf(name, child.step), pattern: patternOf(name.Value)}
		before := r.errorCount()
		if locationSection.read(r, child, l) && r.errorCount() == before {
			into.all = append(into.all, l)
		}
	}
}

// locationSet has the locations of all routing extensions.
type locationSet struct {
	all []*location
	// matchers are compared with the paths of redirects. They are collected only if there are redirects.
	matchers  []pathMatcher
	redirects bool
}

// precedence returns the position in which PyServe tries a pattern: exact paths, expressions, prefixes with "^~", other
// prefixes, and the default. Within each group, the first in the document wins.
func (l *location) precedence() int {
	switch {
	case strings.HasPrefix(l.pattern, "="):
		return 0
	case strings.HasPrefix(l.pattern, "~"):
		return 1
	case strings.HasPrefix(l.pattern, "^~"):
		return 2
	case l.pattern == "__default__":
		return 4
	}
	return 3
}

// entries returns the routes of the locations, in the order in which PyServe tries them. Only exact paths stay exact;
// prefixes become expressions, because PyServe tries them after expressions and nodes would match them before.
func (s *locationSet) entries(r *reader) []*entry {
	slices.SortStableFunc(s.all, func(a, b *location) int { return cmp.Compare(a.precedence(), b.precedence()) })
	var out []*entry
	for _, l := range s.all {
		before := r.errorCount()
		e := l.entry(r)
		if r.errorCount() > before {
			continue
		}
		out = append(out, e)
		if s.redirects {
			s.matchers = append(s.matchers, l.matchers(e)...)
		}
	}
	return out
}

// addTo adds the locations to the routes of server.reverse_proxy. Their expressions come before those of the routes, as
// in PyServe.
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
			r.errorf(e.at, "matches the same requests as the route on %s: delete one of them", r.lineOf(other.first.at))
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
			refuse := r.errorf
			if e.respond.value.GetStatus() == http.StatusNotFound {
				refuse = r.refusef // 0.1.0 accepted it, but the backend is left open
			}
			refuse(e.at, "in PyServe, this location comes before the route on %s, which would get its requests here: write that route as a location, or delete it", r.lineOf(shadow.at))
		}
		entries = append(entries, e)
	}
	// The moved routes come after the last specific location and before the fallbacks, with the longest prefix first.
	slices.SortStableFunc(moved, func(a, b *routeGroup) int { return len(b.first.path.or("/")) - len(a.first.path.or("/")) })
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
			r.warnf(e.at, "is never used, in PyServe neither: the location on %s matches all its requests", r.lineOf(other.first.at))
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

// addMoved adds routes after the present locations.
func (s *locationSet) addMoved(routes *routeSet, moved []*routeGroup) {
	for _, g := range moved {
		routes.addAsExpression(g)
		if s.redirects {
			if expression, err := regexp.Compile(g.first.path.value); err == nil {
				s.matchers = append(s.matchers, pathMatcher{at: g.first.at, expression: expression})
			}
		}
	}
}

// isFallback reports whether an entry matches every path, or has neither a backend nor a response.
func (e *entry) isFallback() bool {
	return e.path.value == "^/" && e.match.value == "regex" || e.isUnserved
}
