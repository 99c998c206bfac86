package translate

import (
	"cmp"
	"iter"
	"slices"
	"strings"

	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
)

// gateway is a Gateway during translation.
type gateway struct {
	*Gateway
	own      *parent
	sets     []*parent
	ports    map[int32]*port
	usage    usage // of listeners
	bindings []*binding
	ingress  *IngressGateway // nil if unset

	clientCertificate    *keyPair // nil if unset
	rejected, unresolved *problem
}

// parent is a Gateway or a ListenerSet.
type parent struct {
	Object
	gateway   *gateway
	listeners []*listener
	rejected  *problem // why a ListenerSet is not attached
}

// port holds the accepted listeners that share a port number.
type port struct {
	number    int32
	listeners []*listener
	byHost    map[string]*listener
	// aboveHTTPS has the patterns that cover the hostname of an HTTPS listener. TLSRoutes cannot have them, because
	// nodes prefer any TCP route to HTTP routes.
	aboveHTTPS map[string]bool
	// http is the name of the config's listener for HTTP routes, or "" if the port serves none.
	http      string
	secure    bool
	offloaded bool // a load balancer terminates TLS
}

type listener struct {
	*gatewayv1.Listener
	parent       *parent
	port         *port // nil unless the listener is accepted
	hostname     string
	kinds        []gatewayv1.RouteGroupKind
	admits       func(namespace string) bool
	certificates []certificate
	clientAuth   *clientAuth // nil if unset

	rejected, unresolved *problem
	conflicted, overlaps bool
	nested               bool // a less specific listener covers the hostname
	attachedRoutes       int32
}

type certificate struct {
	*keyPair
	hosts []string
}

type clientAuth struct {
	caBundle
	mode string
}

var routeKinds = map[gatewayv1.ProtocolType][]gatewayv1.Kind{
	gatewayv1.HTTPProtocolType:  {kindHTTPRoute, kindGRPCRoute},
	gatewayv1.HTTPSProtocolType: {kindHTTPRoute, kindGRPCRoute},
	gatewayv1.TLSProtocolType:   {kindTLSRoute},
	gatewayv1.TCPProtocolType:   {kindTCPRoute},
}

func newGateway(s *snapshot, object *gatewayv1.Gateway, class *classStatus, parameters *problem) *gateway {
	g := &gateway{Gateway: &Gateway{Object: object, Class: class.class}, ports: map[int32]*port{}, rejected: parameters}
	g.own = &parent{Object: object, gateway: g}
	if class.rejected != nil {
		g.rejected = class.rejected.in(keyOf(class.class).kind + " " + class.class.Name)
	}
	for _, address := range object.Spec.Addresses {
		if t := ptr.Deref(address.Type, gatewayv1.IPAddressType); t != gatewayv1.IPAddressType {
			g.rejected = cmp.Or(g.rejected, problemf(gatewayv1.GatewayReasonUnsupportedAddress, "unsupported address type %s", t))
		}
	}
	if tls := object.Spec.TLS; tls != nil && tls.Backend != nil && tls.Backend.ClientCertificateRef != nil {
		g.clientCertificate, g.unresolved = s.resolveKeyPair(object, *tls.Backend.ClientCertificateRef,
			string(gatewayv1.GatewayReasonInvalidClientCertificateRef))
	}
	g.own.addListeners(s, object.Spec.Listeners)
	if !slices.ContainsFunc(g.own.listeners, func(l *listener) bool { return l.rejected == nil }) {
		g.rejected = cmp.Or(g.rejected, g.own.invalidListeners())
	}
	g.Accepted = g.rejected == nil
	return g
}

func (g *gateway) addListenerSet(s *snapshot, set *gatewayv1.ListenerSet) *parent {
	p := &parent{Object: set, gateway: g}
	var allowed gatewayv1.ListenerNamespaces
	if a := g.Object.Spec.AllowedListeners; a != nil && a.Namespaces != nil {
		allowed = *a.Namespaces
	}
	if !s.namespaceFilter(g.Object, ptr.Deref(allowed.From, gatewayv1.NamespacesFromNone), allowed.Selector)(set.Namespace) {
		p.rejected = problemf(gatewayv1.ListenerSetReasonNotAllowed, "allowedListeners of %s does not admit namespace %s",
			keyOf(g.Object), set.Namespace)
		return p
	}
	var specs []gatewayv1.Listener
	for _, entry := range set.Spec.Listeners {
		specs = append(specs, gatewayv1.Listener(entry))
	}
	p.addListeners(s, specs)
	g.sets = append(g.sets, p)
	return p
}

// addListeners validates the parent's listeners and adds them to their ports. A listener loses a conflict with an
// earlier parent; in a conflict within one parent, both listeners lose.
func (p *parent) addListeners(s *snapshot, specs []gatewayv1.Listener) {
	for i := range specs {
		l := newListener(s, p, &specs[i])
		if earlier := p.gateway.ports[l.Port]; earlier != nil && l.rejected == nil {
			l.checkConflict(cmp.Or(earlier.byHost[l.hostname], earlier.listeners[0]))
		}
		p.listeners = append(p.listeners, l)
	}
	candidates := slices.DeleteFunc(slices.Clone(p.listeners), func(l *listener) bool { return l.rejected != nil })
	for _, l := range candidates {
		for _, other := range candidates {
			if other != l && other.Port == l.Port {
				l.checkConflict(other)
			}
		}
		if l.rejected == nil {
			p.gateway.accept(l)
		}
	}
}

func newListener(s *snapshot, p *parent, spec *gatewayv1.Listener) *listener {
	l := &listener{Listener: spec, parent: p, hostname: string(ptr.Deref(spec.Hostname, ""))}
	allowed := ptr.Deref(spec.AllowedRoutes, gatewayv1.AllowedRoutes{})
	namespaces := ptr.Deref(allowed.Namespaces, gatewayv1.RouteNamespaces{})
	l.admits = s.namespaceFilter(p, ptr.Deref(namespaces.From, gatewayv1.NamespacesFromSame), namespaces.Selector)
	l.resolveCertificates(s)
	kinds := routeKinds[l.Protocol]
	if len(allowed.Kinds) > 0 {
		kinds = nil
	}
	for _, k := range allowed.Kinds {
		if ptr.Deref(k.Group, gatewayv1.GroupName) != gatewayv1.GroupName || !slices.Contains(routeKinds[l.Protocol], k.Kind) {
			l.unresolved = l.unresolved.join(problemf(gatewayv1.ListenerReasonInvalidRouteKinds,
				"protocol %s does not support the kind %s", l.Protocol, k.Kind))
		} else if !slices.Contains(kinds, k.Kind) {
			kinds = append(kinds, k.Kind)
		}
	}
	for _, kind := range kinds {
		l.kinds = append(l.kinds, gatewayv1.RouteGroupKind{Group: ptr.To[gatewayv1.Group](gatewayv1.GroupName), Kind: kind})
	}
	switch {
	case routeKinds[l.Protocol] == nil:
		l.rejected = problemf(gatewayv1.ListenerReasonUnsupportedProtocol, "unsupported protocol %s", l.Protocol)
	case l.Port == AdminPort || l.Port == GossipPort || l.Port == mainPort:
		l.rejected = problemf(gatewayv1.ListenerReasonPortUnavailable, "the nodes use port %d themselves", l.Port)
	case l.hostname != "":
		l.rejected = cmp.Or(l.rejected, checkHostname(l.hostname))
	}
	return l
}

func (l *listener) terminatesTLS() bool {
	return l.Protocol == gatewayv1.HTTPSProtocolType || l.Protocol == gatewayv1.TLSProtocolType &&
		(l.TLS == nil || ptr.Deref(l.TLS.Mode, gatewayv1.TLSModeTerminate) == gatewayv1.TLSModeTerminate)
}

func (l *listener) usesTLS() bool {
	return l.Protocol == gatewayv1.HTTPSProtocolType || l.Protocol == gatewayv1.TLSProtocolType
}

func (l *listener) servesHTTP() bool {
	return l.Protocol == gatewayv1.HTTPProtocolType || l.Protocol == gatewayv1.HTTPSProtocolType
}

func (l *listener) servesIngressCertificates() bool {
	return l.Protocol == gatewayv1.HTTPSProtocolType && l.TLS != nil && l.TLS.Options[IngressCertificatesOption] == "true"
}

// programmed reports whether the listener is part of the config. An accepted listener without a certificate is not,
// but keeps its hostname, so that no other listener takes its requests.
func (l *listener) programmed() bool {
	return l.rejected == nil && (!l.terminatesTLS() || len(l.certificates) > 0)
}

// awaitsCertificate reports whether the listener lacks only a valid Secret that it may reference.
func (l *listener) awaitsCertificate() bool {
	return l.rejected == nil && !l.programmed() &&
		(l.unresolved == nil || l.unresolved.reason != string(gatewayv1.ListenerReasonRefNotPermitted))
}

func (l *listener) resolveCertificates(s *snapshot) {
	if !l.terminatesTLS() {
		return
	}
	const invalid = string(gatewayv1.ListenerReasonInvalidCertificateRef)
	refs := ptr.Deref(l.TLS, gatewayv1.ListenerTLSConfig{}).CertificateRefs
	if len(refs) == 0 && !l.servesIngressCertificates() {
		l.unresolved = problemf(invalid, "tls.certificateRefs is empty")
	}
	for _, ref := range refs {
		pair, p := s.resolveKeyPair(l.parent.Object, ref, invalid)
		if l.unresolved = l.unresolved.join(p); p == nil {
			l.certificates = append(l.certificates, certificate{pair, []string{l.hostname}})
		}
	}
	object := l.parent.gateway.Object
	validation := frontendValidation(object, l.Port)
	if validation == nil || l.Protocol != gatewayv1.HTTPSProtocolType {
		return
	}
	l.clientAuth = &clientAuth{mode: "require", caBundle: memoize(s, validation, func() caBundle {
		return s.caBundle(object, validation.CACertificateRefs, string(gatewayv1.ListenerReasonInvalidCACertificateKind))
	})}
	if validation.Mode == gatewayv1.AllowInsecureFallback {
		l.clientAuth.mode = "unverified"
	}
	if l.unresolved = l.unresolved.join(l.clientAuth.unresolved); l.clientAuth.file == "" {
		l.rejected = problemf(gatewayv1.ListenerReasonNoValidCACertificate, "no CA certificate in tls.frontend is valid")
	}
}

func frontendValidation(g *gatewayv1.Gateway, port int32) *gatewayv1.FrontendTLSValidation {
	if g.Spec.TLS == nil || g.Spec.TLS.Frontend == nil {
		return nil
	}
	for _, override := range g.Spec.TLS.Frontend.PerPort {
		if override.Port == port {
			return override.TLS.Validation
		}
	}
	return g.Spec.TLS.Frontend.Default.Validation
}

// checkConflict rejects l if it is not distinct from another listener on its port. The message does not name the other
// listener, which may belong to another namespace.
func (l *listener) checkConflict(other *listener) {
	switch {
	case l.Protocol != other.Protocol && (!l.usesTLS() || !other.usesTLS() || l.hostname == other.hostname):
		l.rejected = problemf(gatewayv1.ListenerReasonProtocolConflict, "port %d also has a listener with protocol %s",
			l.Port, other.Protocol)
	case l.hostname == other.hostname:
		l.rejected = problemf(gatewayv1.ListenerReasonHostnameConflict, "port %d has another listener with the same hostname", l.Port)
	default:
		return
	}
	l.conflicted = true
}

// accept adds a listener to its port, if that stays within the limits.
func (g *gateway) accept(l *listener) {
	cost := certificateUsage(l.certificates...)
	cost[listenerCount]++
	if l.Protocol == gatewayv1.TLSProtocolType {
		cost[tlsListenerCount]++
	}
	p := g.ports[l.Port]
	if p == nil {
		p = &port{number: l.Port, byHost: map[string]*listener{}, aboveHTTPS: map[string]bool{}}
		cost[portCount]++
	}
	if l.rejected = g.usage.check(cost, 1, string(gatewayv1.ListenerEntryReasonTooManyListeners)); l.rejected != nil {
		return
	}
	g.usage.add(cost)
	g.ports[l.Port], l.port = p, p
	p.listeners, p.byHost[l.hostname] = append(p.listeners, l), l
}

func (g *gateway) addIngressCertificate(s *snapshot, c IngressCertificate) *problem {
	pair := s.keyPair(objectKey{kindSecret, c.Ingress.Namespace, c.Secret})
	if pair.err != nil {
		return problemf("", "%s", pair.err)
	}
	for _, host := range c.Hosts {
		if p := checkHostname(host); p != nil {
			return p
		}
	}
	for _, l := range g.own.listeners {
		if l.port == nil || !l.servesIngressCertificates() {
			continue
		}
		for hosts := range slices.Chunk(slices.DeleteFunc(l.intersect(c.Hosts), l.shadowed), maxHostsPerRoute) {
			added := certificate{pair, hosts}
			cost := certificateUsage(added)
			if p := g.usage.check(cost, 1, ""); p != nil {
				return p
			}
			g.usage.add(cost)
			l.certificates = append(l.certificates, added)
		}
	}
	return nil
}

// findOverlaps relates the listeners of each port, once all are known.
func (g *gateway) findOverlaps() {
	for _, p := range g.ports {
		for _, l := range p.listeners {
			if l.servesHTTP() && l.programmed() {
				p.http, p.secure = strings.ToLower(string(l.Protocol))+"-"+flow(p.number), l.usesTLS()
			}
			for pattern := range covering(l.hostname) {
				if other := p.byHost[pattern]; other != nil && other != l {
					l.nested, l.overlaps, other.overlaps = true, l.usesTLS(), l.usesTLS()
				}
				if l.Protocol == gatewayv1.HTTPSProtocolType {
					p.aboveHTTPS[pattern] = true
				}
			}
		}
	}
}

// invalidListeners summarizes the listeners that are not programmed.
func (p *parent) invalidListeners() (all *problem) {
	for _, l := range p.listeners {
		if cause := cmp.Or(l.rejected, l.unresolved); !l.programmed() && cause != nil {
			all = all.join(problemf(gatewayv1.GatewayReasonListenersNotValid, "listener %s: %s", l.Name, cause.message))
		}
	}
	return all
}

// checkHostname rejects what the CRDs admit but is not a DNS name: IP addresses and labels that are too long.
func checkHostname(host string) *problem {
	if strings.Trim(host, "0123456789.") == "" {
		return problemf(gatewayv1.RouteReasonUnsupportedValue, "hostname %q is not a DNS name", host)
	}
	if err := syntax.CheckHostName(strings.TrimPrefix(host, "*.")); err != nil {
		return problemf(gatewayv1.RouteReasonUnsupportedValue, "hostname %q: %s", host, err)
	}
	return nil
}

// covering yields the patterns that match all of host, most specific first. The last is "", which matches any host.
func covering(host string) iter.Seq[string] {
	return func(yield func(string) bool) {
		if host != "" {
			for pattern := range model.HostPatterns(host) {
				if !yield(pattern) {
					return
				}
			}
		}
		yield("")
	}
}

func covers(pattern, host string) bool {
	return pattern == "" || pattern == host || pattern[0] == '*' && strings.HasSuffix(host, pattern[1:])
}

// intersect returns the hostnames that match both the listener and a route's hostnames.
func (l *listener) intersect(hostnames []string) (hosts []string) {
	if len(hostnames) == 0 {
		return []string{l.hostname}
	}
	for _, host := range hostnames {
		if covers(l.hostname, host) {
			hosts = append(hosts, host)
		} else if covers(host, l.hostname) {
			hosts = append(hosts, l.hostname)
		}
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// shadowed reports whether a more specific listener gets all requests for a host of l.
func (l *listener) shadowed(host string) bool {
	if len(l.port.listeners) > 1 {
		for pattern := range covering(host) {
			if owner := l.port.byHost[pattern]; owner != nil {
				return owner != l
			}
		}
	}
	return false
}
