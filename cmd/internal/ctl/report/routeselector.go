package report

import (
	"context"
	"net"
	"net/url"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// SelectRoutes returns the names of the routes that target refers to. target is a route name, a host, a URL
// or a path. The error has the code NotFound if there is no such route, and FailedPrecondition if target is
// ambiguous.
func SelectRoutes(ctx context.Context, c operatorv1.OperatorClient, target string) ([]string, error) {
	stream, err := c.ListRoutes(ctx, &operatorv1.ListRoutesRequest{})
	routes, err := client.ReceiveRows(stream, err, (*operatorv1.ListRoutesResponse).GetRoutes)
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(routes, func(r *operatorv1.RouteSummary) bool { return r.GetName() == target }) {
		return []string{target}, nil
	}
	if name := teamRoute(routes, target); name != "" {
		return []string{name}, nil
	}
	host, path, ok := splitTarget(target)
	if !ok {
		return nil, noRouteError(target)
	}
	found := slices.DeleteFunc(slices.Clone(routes), func(r *operatorv1.RouteSummary) bool {
		return host != "" && !slices.Contains(r.GetHosts(), host) || path != "" && r.GetPath() != path
	})
	names := output.NamesOf(found, (*operatorv1.RouteSummary).GetName)
	otherSite := func(r *operatorv1.RouteSummary) bool { return !slices.Equal(r.GetHosts(), found[0].GetHosts()) }
	switch {
	case host == "" && slices.ContainsFunc(found, otherSite):
		return nil, status.Errorf(codes.FailedPrecondition,
			"%q matches routes of different hosts (%s): pass a route name or a URL",
			target, output.Printable(output.JoinList(names, false)))
	case len(found) > 0:
		return names, nil
	case !strings.Contains(target, "/"):
		return nil, noRouteError(target)
	}
	return selectServingRoute(ctx, c, routes, target, host, path)
}

// teamRoute expands a team-relative route name to its full name, or returns "". All routes must belong to one
// team, as they do in a team's listing.
func teamRoute(routes []*operatorv1.RouteSummary, name string) string {
	found := ""
	for _, r := range routes {
		if r.GetTeam() == "" || r.GetTeam() != routes[0].GetTeam() {
			return ""
		}
		if r.GetName() == r.GetTeam()+"/"+name {
			found = r.GetName()
		}
	}
	return found
}

// selectServingRoute asks a node which route serves a URL or path, because only nodes implement the
// matching rules.
func selectServingRoute(
	ctx context.Context, c operatorv1.OperatorClient, routes []*operatorv1.RouteSummary, target, host, path string,
) ([]string, error) {
	m, err := c.Explain(ctx, &operatorv1.ExplainRequest{Method: "GET", Url: target})
	if err != nil {
		return nil, err
	}
	at := slices.IndexFunc(routes, func(r *operatorv1.RouteSummary) bool { return r.GetName() == m.GetRoute() })
	if at < 0 {
		return nil, noRouteError(target)
	}
	hasHosts := func(r *operatorv1.RouteSummary) bool { return len(r.GetHosts()) > 0 }
	mayBeTypo := len(path) > 1 || host != "" && slices.ContainsFunc(routes, hasHosts)
	if r := routes[at]; r.GetPath() == "/" && !hasHosts(r) && mayBeTypo { // a typo must not take down every site
		return nil, status.Errorf(codes.NotFound, "only the catch-all route %q serves %q: pass its name to select it",
			r.GetName(), target)
	}
	return []string{m.GetRoute()}, nil
}

// splitTarget returns the host and path of target, normalized as in the route config. If ok is true, at least
// one of host and path is non-empty.
func splitTarget(target string) (host, path string, ok bool) {
	if !strings.HasPrefix(target, "/") && !strings.Contains(target, "://") {
		target = "//" + target
	}
	u, err := url.Parse(target)
	if err != nil {
		return "", "", false
	}
	host, path = u.Host, u.Path
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	if len(path) > 1 || host != "" { // browsers append a slash to a bare host
		path = strings.TrimSuffix(path, "/")
	}
	return strings.ToLower(strings.TrimSuffix(host, ".")), path, host != "" || path != ""
}

func noRouteError(target string) error {
	return status.Errorf(codes.NotFound, "route %.300q: the active config has no route with this name, host or "+
		"path; to list the routes, run: pyservectl get routes", target)
}

// SelectClosedRoutes returns the routes in maintenance that target refers to. If there are none, it returns
// target itself, which may name a route that was removed from the config during maintenance.
func SelectClosedRoutes(ctx context.Context, c operatorv1.OperatorClient, target string) ([]string, error) {
	m, err := c.ListMaintenance(ctx, &operatorv1.ListMaintenanceRequest{})
	if err != nil {
		return nil, err
	}
	closed := map[string]bool{}
	for _, r := range m.GetRoutes() {
		closed[r.GetRoute()] = true
	}
	if closed[target] {
		return []string{target}, nil
	}
	names, err := SelectRoutes(ctx, c, target)
	if code := status.Code(err); code != codes.OK && code != codes.NotFound {
		return nil, err
	}
	if names = slices.DeleteFunc(names, func(name string) bool { return !closed[name] }); len(names) > 0 {
		return names, nil
	}
	return []string{target}, nil
}
