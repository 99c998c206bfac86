package model

import (
	"cmp"
	"iter"
	"regexp/syntax"
	"slices"
	"strconv"
	"strings"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// RouteKey returns a string that identifies what a route matches and is unique within a config. It may
// contain secrets, so use it only for comparisons.
func RouteKey(r *resourcev1.Route) string {
	if r.GetTcp() != nil {
		return TCPKey(r.GetPool())
	}
	return RuleText(r.GetHosts(), r.GetMatch(), r.GetPath(), WithListeners(ConditionsOf(r).String(), r.GetListeners()))
}

// MatchKey is [RouteKey] without the listeners, so it is not unique across listeners.
func MatchKey(r *resourcev1.Route) string {
	if r.GetTcp() != nil {
		return TCPKey(r.GetPool())
	}
	return RuleText(r.GetHosts(), r.GetMatch(), r.GetPath(), ConditionsOf(r).String())
}

// RoutesByKey indexes routes by [RouteKey].
func RoutesByKey(routes map[string]*resourcev1.Route) map[string]*resourcev1.Route {
	out, _ := IndexRoutes(routes)
	return out
}

// IndexRoutes indexes routes and their names by [RouteKey].
func IndexRoutes(routes map[string]*resourcev1.Route) (map[string]*resourcev1.Route, map[string]string) {
	out, names := make(map[string]*resourcev1.Route, len(routes)), make(map[string]string, len(routes))
	for name, r := range routes {
		key := RouteKey(r)
		out[key], names[key] = r, name
	}
	return out, names
}

// WithListeners appends the listeners to formatted conditions, as in "GET on internal".
func WithListeners(conditions string, listeners []string) string {
	if len(listeners) == 0 {
		return conditions
	}
	shown := make([]string, len(listeners))
	for i, name := range listeners {
		shown[i] = ListenerDisplayName(name)
	}
	return strings.TrimPrefix(conditions+" on "+strings.Join(shown, ","), " ")
}

// RuleText formats hosts, path and conditions, as in `a.example.com = /api [GET]`. It quotes a regex that
// would otherwise be ambiguous.
func RuleText(hosts []string, match resourcev1.PathMatch, path, conditions string) string {
	switch match {
	case resourcev1.PathMatch_PATH_MATCH_EXACT:
		path = "= " + path
	case resourcev1.PathMatch_PATH_MATCH_REGEX:
		if conditions != "" || strings.Contains(path, " [") || strings.HasPrefix(path, `"`) {
			path = strconv.Quote(path)
		}
		path = "~ " + path
	}
	if conditions != "" {
		path += " [" + conditions + "]"
	}
	if len(hosts) > 0 {
		path = strings.Join(hosts, ",") + " " + path
	}
	return path
}

// PathStem returns a prefix of every path that a route matches: its path, the literal prefix of an
// anchored regex, or "/".
func PathStem(r *resourcev1.Route) string {
	if r.GetMatch() != resourcev1.PathMatch_PATH_MATCH_REGEX {
		return cmp.Or(r.GetPath(), "/")
	}

	e, err := syntax.Parse(r.GetPath(), syntax.Perl)
	if err != nil || e.Op != syntax.OpConcat || e.Sub[0].Op != syntax.OpBeginText {
		return "/"
	}
	literal := e.Sub[1]
	if literal.Op != syntax.OpLiteral || literal.Flags&syntax.FoldCase != 0 || literal.Rune[0] != '/' {
		return "/"
	}
	return string(literal.Rune)
}

// ParentPath returns a path without its last segment. The parent of "/" is "/".
func ParentPath(path string) string {
	return cmp.Or(path[:max(strings.LastIndexByte(path, '/'), 0)], "/")
}

// HostsAround is like [HostPatterns], but ends with "", which stands for all hosts.
func HostsAround(host string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for pattern := range HostPatterns(host) {
			if !yield(pattern) || pattern == "" {
				return
			}
		}
		yield("")
	}
}

// HostsOf returns a route's hosts or TLS server names, or else "", which stands for all hosts.
func HostsOf(r *resourcev1.Route) []string {
	hosts := r.GetHosts()
	if r.GetTcp() != nil {
		hosts = r.GetTcp().GetSni()
	}
	if len(hosts) == 0 {
		return []string{""}
	}
	return hosts
}

// Serves reports whether the listener with a resource name serves a route, rather than redirecting
// its requests or ignoring it.
func Serves(name string, l *resourcev1.Listener, r *resourcev1.Route) bool {
	if len(r.GetListeners()) == 0 {
		return name == ListenerName || l.GetAdditional().GetDefault()
	}
	return slices.Contains(r.GetListeners(), name)
}
