package model

import (
	"strconv"
	"strings"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// RouteKey describes what a route matches, including values. No two routes of a document have the same key. Use it only
// for comparisons, because it may contain secrets.
func RouteKey(r *resourcev1.Route) string {
	return RuleText(r.GetHosts(), r.GetMatch(), r.GetPath(), WithListeners(ConditionsOf(r).String(), r.GetListeners()))
}

// MatchKey is [RouteKey] without the listeners. Routes of different listeners can have the same one.
func MatchKey(r *resourcev1.Route) string {
	return RuleText(r.GetHosts(), r.GetMatch(), r.GetPath(), ConditionsOf(r).String())
}

// RoutesByKey returns the routes by [RouteKey].
func RoutesByKey(routes map[string]*resourcev1.Route) map[string]*resourcev1.Route {
	out, _ := IndexRoutes(routes)
	return out
}

// IndexRoutes returns the routes, and their names, by [RouteKey].
func IndexRoutes(routes map[string]*resourcev1.Route) (map[string]*resourcev1.Route, map[string]string) {
	out, names := make(map[string]*resourcev1.Route, len(routes)), make(map[string]string, len(routes))
	for name, r := range routes {
		key := RouteKey(r)
		out[key], names[key] = r, name
	}
	return out, names
}

// WithListeners adds "on internal" to the text of a route's conditions.
func WithListeners(conditions string, listeners []string) string {
	if len(listeners) == 0 {
		return conditions
	}
	shown := make([]string, len(listeners))
	for i, name := range listeners {
		shown[i] = ShownListener(name)
	}
	return strings.TrimPrefix(conditions+" on "+strings.Join(shown, ","), " ")
}

// RuleText formats hosts, path and conditions: `a.example.com = /api [GET]`. It quotes an expression if the following
// text could be mistaken for a part of it.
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
