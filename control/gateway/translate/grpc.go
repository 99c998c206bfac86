package translate

import (
	"slices"
	"strings"

	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
)

// aboveHTTP exceeds the specificity of every HTTP match.
const aboveHTTP = 2 * specificityRadix * specificityRadix

// callsOnly returns a copy of a GRPCRoute's match that also requires POST and the content type of gRPC or
// gRPC-Web, and that outranks the HTTP matches of its path.
func (c *compiler) callsOnly(m *match, spec gatewayv1.HTTPRouteMatch) *match {
	spec.Method = ptr.To(gatewayv1.HTTPMethodPost)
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

// belowHTTP returns a copy of a GRPCRoute's match that gets only the requests that no HTTP match takes.
func belowHTTP(m match) *match {
	m.isRemainder = true
	m.specificity -= aboveHTTP
	if m.isRegex() { // nodes try all routes with the same regex together
		m.path, _ = anchor(m.path)
		m.setPathKeys()
	}
	return &m
}

// httpPaths holds the paths that HTTP routes have on the hosts of GRPCRoutes, with their conditions.
type httpPaths map[address]map[pathMatch][]string

func (g *gateway) httpPaths() httpPaths {
	paths := httpPaths{}
	for _, b := range g.bindings {
		if b.kind == kindGRPCRoute {
			for _, s := range b.sites {
				paths[address{s.listener.port, s.host}] = map[pathMatch][]string{}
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
					shared[m.pathMatch] = append(shared[m.pathMatch], m.conditions)
				}
			}
		}
	}
	return paths
}

// split divides a GRPCRoute's match that would take an HTTP route's requests. gRPC calls rank above the
// HTTP matches and other requests below them, so that the rule's policies still cover CORS preflights
// and the Connect protocol.
func (p httpPaths) split(m *match, at address, hostHasRegexes bool) []*match {
	paths := p[at]
	asRegex := m.isRegex() || m.pathMatch == catchAll && hostHasRegexes
	if paths[m.pathMatch] == nil && (!asRegex || len(paths) == 0) {
		return []*match{m}
	}

	takesAll := func(path pathMatch) bool {
		return slices.Contains(paths[path], "") || slices.Contains(paths[path], m.conditions)
	}
	if takesAll(m.pathMatch) || asRegex && takesAll(catchAll) {
		return []*match{m.calls}
	}
	return []*match{m.calls, m.remainder}
}
