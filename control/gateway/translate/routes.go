package translate

import (
	"cmp"
	"slices"

	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
)

// route is a route of any kind.
type route struct {
	Object
	kind        string
	parentRefs  []gatewayv1.ParentReference
	hostnames   []gatewayv1.Hostname
	ingress     *IngressRoute // nil for Gateway API objects
	position    int           // among the routes of Ingresses, which share the name of their Ingress
	attachments []*attachment
}

// attachment is the outcome of one parentRef.
type attachment struct {
	ref       *gatewayv1.ParentReference
	binding   *binding
	listeners []*listener
	rejected  *problem
}

// binding is a route on one Gateway, whatever the number of its parentRefs.
type binding struct {
	*route
	gateway *gateway
	// rules has the BackendTLSPolicies applied, and passthrough does not. Only TLSRoutes can need both.
	rules, passthrough *ruleSet
	sites              []site
	overLimit          *problem
	hidden             *problem // warnings about rules whose requests go to other rules
}

// site is a hostname, possibly empty, on a listener.
type site struct {
	listener *listener
	host     string
}

// routesOf returns all routes in order of precedence.
func routesOf(objects *Objects) []*route {
	all := make([]*route, 0, len(objects.HTTPRoutes)+len(objects.IngressRoutes))
	for _, r := range objects.HTTPRoutes {
		all = append(all, &route{Object: r, kind: kindHTTPRoute, parentRefs: r.Spec.ParentRefs, hostnames: r.Spec.Hostnames})
	}
	for _, r := range objects.GRPCRoutes {
		all = append(all, &route{Object: r, kind: kindGRPCRoute, parentRefs: r.Spec.ParentRefs, hostnames: r.Spec.Hostnames})
	}
	for _, r := range objects.TLSRoutes {
		all = append(all, &route{Object: r, kind: kindTLSRoute, parentRefs: r.Spec.ParentRefs, hostnames: r.Spec.Hostnames})
	}
	for _, r := range objects.TCPRoutes {
		all = append(all, &route{Object: r, kind: kindTCPRoute, parentRefs: r.Spec.ParentRefs})
	}
	for i, r := range objects.IngressRoutes {
		all = append(all, &route{
			Object: r.HTTPRoute, kind: kindHTTPRoute, parentRefs: r.Spec.ParentRefs, hostnames: r.Spec.Hostnames, ingress: r,
			position: i + 1,
		})
	}

	slices.SortFunc(all, func(a, b *route) int {
		if a.yields() && !b.yields() {
			return 1
		} else if b.yields() && !a.yields() {
			return -1
		}
		if order := compareAge(a.Object, b.Object); order != 0 {
			return order
		}
		return cmp.Or(cmp.Compare(a.position, b.position), cmp.Compare(a.kind, b.kind))
	})
	return all
}

func (r *route) yields() bool { return r.ingress != nil && r.ingress.Yields }

// attach resolves the parentRefs that select PyServe's Gateways and ListenerSets.
func (r *route) attach(s *snapshot, parents map[objectKey]*parent) {
	for i := range r.parentRefs {
		p := parents[parentKey(r, r.parentRefs[i])]
		if p == nil {
			continue
		}
		a := &attachment{ref: &r.parentRefs[i], binding: r.bind(s, p.gateway)}
		a.rejected = a.selectListeners(s, p)
		r.attachments = append(r.attachments, a)
	}
}

func (r *route) bind(s *snapshot, g *gateway) *binding {
	if n := len(g.bindings); n > 0 && g.bindings[n-1].route == r {
		return g.bindings[n-1]
	}
	b := &binding{route: r, gateway: g}
	if r.kind == kindTLSRoute || r.kind == kindTCPRoute {
		b.passthrough = s.compile(r, g, true)
	} else {
		b.rules = s.compile(r, g, false)
	}
	g.bindings = append(g.bindings, b)
	return b
}

// reported returns the rules that the status describes.
func (b *binding) reported() *ruleSet { return cmp.Or(b.rules, b.passthrough) }

// Why a parentRef selects no listener. A later stage describes the closer match.
var (
	noListener = problemf(gatewayv1.RouteReasonNoMatchingParent, "no listener matches the parentRef")
	notAllowed = problemf(gatewayv1.RouteReasonNotAllowedByListeners, "no listener allows routes of this kind and namespace")
	noHostname = problemf(gatewayv1.RouteReasonNoMatchingListenerHostname, "no listener matches the route's hostnames")
	hidesHTTPS = problemf(gatewayv1.ListenerReasonHostnameConflict,
		"a wildcard covers the hostname of an HTTPS listener on the same port")
	attachOrder = []*problem{noListener, notAllowed, noHostname, hidesHTTPS, nil}
)

func (a *attachment) selectListeners(s *snapshot, p *parent) *problem {
	b := a.binding
	if invalid := b.reported().invalidHostname; invalid != nil {
		return invalid
	}
	stage := 0
	for _, l := range p.listeners {
		if ptr.Deref(a.ref.SectionName, l.Name) != l.Name || ptr.Deref(a.ref.Port, l.Port) != l.Port {
			continue
		}
		hosts, rejected := l.admit(b)
		if stage = max(stage, slices.Index(attachOrder, rejected)); rejected != nil {
			continue
		}
		a.listeners = append(a.listeners, l)
		if b.rules == nil && l.terminatesTLS() {
			b.rules = s.compile(b.route, b.gateway, false)
		}
		for _, host := range hosts {
			if l.programmed() && !l.shadowed(host) {
				b.sites = append(b.sites, site{l, host})
			}
		}
	}
	return attachOrder[stage]
}

// admit returns the hostnames that a route has on the listener.
func (l *listener) admit(b *binding) ([]string, *problem) {
	if !slices.ContainsFunc(l.kinds, func(k gatewayv1.RouteGroupKind) bool { return string(k.Kind) == b.kind }) ||
		b.ingress == nil && !l.admits(b.GetNamespace()) {
		return nil, notAllowed
	}
	hosts := l.intersect(b.reported().hostnames)
	switch {
	case len(hosts) == 0, b.kind == kindTLSRoute && hosts[0] == "": // earlier API versions admit TLSRoutes without hostnames
		return nil, noHostname
	case !l.servesHTTP() && l.port != nil &&
		slices.ContainsFunc(hosts, func(h string) bool { return l.port.aboveHTTPS[h] && !l.shadowed(h) }):
		return nil, hidesHTTPS
	}
	return hosts, nil
}

// notAccepted returns why the attachment's Accepted condition is false, or nil.
func (a *attachment) notAccepted() *problem {
	if rules := a.binding.reported(); a.rejected == nil && rules.invalid != nil && rules.valid == 0 {
		return rules.invalid
	}
	return cmp.Or(a.rejected, a.binding.overLimit)
}

func (a *attachment) hasFailed() bool {
	return a.binding.overLimit != nil || a.binding.reported().invalid != nil ||
		a.binding.reported().invalidHostname != nil
}

// problems returns everything that is wrong with a route; some items may be nil.
func (r *route) problems() (all []*problem) {
	for _, a := range r.attachments {
		all = append(all, a.notAccepted(), a.binding.reported().invalid,
			a.binding.reported().unresolved, a.warning())
	}
	return all
}

// recordAttachments counts the accepted routes of each listener, and makes the Gateway an ancestor of their policies.
func (g *gateway) recordAttachments(policies map[*gatewayv1.BackendTLSPolicy]*policyStatus) {
	last := map[*listener]*binding{}
	for _, b := range g.bindings {
		for _, a := range b.attachments {
			if a.binding != b || a.notAccepted() != nil {
				continue
			}
			for _, l := range a.listeners {
				if last[l] != b {
					last[l] = b
					l.attachedRoutes++
				}
			}
			for _, policy := range b.reported().policies {
				if status := policies[policy]; !slices.Contains(status.gateways, g) {
					status.gateways = append(status.gateways, g)
				}
			}
		}
	}
}
