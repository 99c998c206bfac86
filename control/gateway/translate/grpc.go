package translate

import (
	"slices"
	"strings"

	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
)

// callsOnly returns a copy of a GRPCRoute's match that also requires the content type of gRPC or
// gRPC-Web, and that outranks the HTTP matches of its path.
func (c *compiler) callsOnly(m *match, spec gatewayv1.HTTPRouteMatch) *match {
	const aboveHTTP = 2 * specificityRadix * specificityRadix
	isContentType := func(h gatewayv1.HTTPHeaderMatch) bool {
		return strings.EqualFold(string(h.Name), "content-type")
	}
	if !slices.ContainsFunc(spec.Headers, isContentType) {
		spec.Headers = append(slices.Clip(spec.Headers), gatewayv1.HTTPHeaderMatch{
			Type:  ptr.To(gatewayv1.HeaderMatchRegularExpression),
			Name:  "content-type",
			Value: "(?i)application/grpc.*",
		})
	}

	calls, _ := c.newMatch(&spec) // m has the same path and other headers, and is valid
	calls.name = m.name
	calls.specificity = m.specificity + aboveHTTP
	return calls
}

// httpPaths holds the paths that HTTP routes have on the hosts of GRPCRoutes.
type httpPaths map[address]map[pathMatch]bool

func (g *gateway) httpPaths() httpPaths {
	paths := httpPaths{}
	for _, b := range g.bindings {
		if b.kind == kindGRPCRoute {
			for _, s := range b.sites {
				paths[address{s.listener.port, s.host}] = map[pathMatch]bool{}
			}
		}
	}
	if len(paths) == 0 {
		return nil
	}

	for _, b := range g.bindings {
		for _, s := range b.sites {
			if shared := paths[address{s.listener.port, s.host}]; shared != nil && b.kind == kindHTTPRoute {
				for _, m := range b.rules.matches {
					shared[m.pathMatch] = true
				}
			}
		}
	}
	return paths
}

// narrow restricts a GRPCRoute's match to gRPC calls if it would take an HTTP route's requests. Other
// matches stay as they are, so that their policies also cover CORS preflights and the Connect protocol.
func (p httpPaths) narrow(m *match, at address) *match {
	if m.calls == nil || !p[at][m.pathMatch] && (!m.isRegex() || len(p[at]) == 0) {
		return m
	}
	return m.calls
}
