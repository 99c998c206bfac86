package model

import (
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
