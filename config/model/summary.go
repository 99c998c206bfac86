package model

import (
	"fmt"
	"maps"
	"slices"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

var pathMatches = map[resourcev1.PathMatch]string{
	resourcev1.PathMatch_PATH_MATCH_PREFIX: "prefix",
	resourcev1.PathMatch_PATH_MATCH_EXACT:  "exact",
	resourcev1.PathMatch_PATH_MATCH_REGEX:  "regex",
}

// RouteSummaries returns the routes for the operator API, sorted by name.
func (r *Resources) RouteSummaries() []*operatorv1.RouteSummary {
	out := make([]*operatorv1.RouteSummary, 0, len(r.Routes))
	defaults, listeners := r.DefaultListeners(), r.Listeners()
	for _, name := range slices.Sorted(maps.Keys(r.Routes)) {
		route := r.Routes[name]
		row := &operatorv1.RouteSummary{
			Name: name, Path: route.GetPath(), Match: pathMatches[route.GetMatch()], Hosts: route.GetHosts(),
			StripPath: route.GetStripPath(), PreserveHost: route.GetPreserveHost(), Answer: responseText(route),
			Conditions: ConditionsOf(route).Redacted(),
		}
		if row.Listeners = route.GetListeners(); len(row.Listeners) == 0 {
			row.Listeners = defaults
		}
		if tcp := route.GetTcp(); tcp != nil {
			row.Protocol, row.Match, row.Hosts = "tcp", "tcp", tcp.GetSni()
			row.Listen = ListenAddress(listeners[row.Listeners[0]])
		}
		for _, pool := range r.PoolsOf(route) {
			for _, b := range pool.GetBackends() {
				row.Backends = append(row.Backends, BackendAddress(b))
			}
		}
		out = append(out, row)
	}
	return out
}

// DefaultListeners returns the listeners that serve routes with no listeners setting.
func (r *Resources) DefaultListeners() []string {
	names := []string{MainListener}
	for _, name := range slices.Sorted(maps.Keys(r.FurtherListeners)) {
		if r.FurtherListeners[name].GetAdditional().GetDefault() {
			names = append(names, name)
		}
	}
	return names
}

// responseText describes a route's redirect, fixed response or files, or returns "".
func responseText(route *resourcev1.Route) string {
	switch {
	case route.GetRedirect() != nil:
		return fmt.Sprintf("redirect %d %s", route.Redirect.Status, route.Redirect.To)
	case route.GetRespond() != nil:
		return fmt.Sprintf("respond %d", route.Respond.Status)
	case route.GetFiles().GetNodeDir() != "":
		return "files " + route.Files.NodeDir
	case route.GetFiles() != nil:
		return "files " + AppendSites(nil, route)[0].Short()
	}
	return ""
}

// IsRouteRemoval reports whether a change removes or narrows a route.
func IsRouteRemoval(c *operatorv1.Change) bool {
	return c.GetNarrowed() || c.GetKind() == string(KindRoute) && c.GetAction() == operatorv1.ChangeAction_CHANGE_ACTION_REMOVED
}

// NoRoute is the route name under which requests without a route are counted and recorded. No route can have it.
const NoRoute = "none"
