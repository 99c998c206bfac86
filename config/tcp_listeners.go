package config

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// httpListeners returns the listeners that can serve HTTP routes, by name.
func httpListeners(r *model.Resources) map[string]*resourcev1.Listener {
	all := r.Listeners()
	maps.DeleteFunc(all, func(_ string, l *resourcev1.Listener) bool { return l.GetTcp() })
	return all
}

// addTCPListeners adds a listener for each distinct listen address in server.tcp, and sets the listener of
// every TCP route. Each listener is named after its default route (the one without sni), or else its
// alphabetically first route.
func (r listenerDecoder) addTCPListeners(
	s *serverSettings, ports *listenerPorts, further map[string]*resourcev1.Listener, certificate bool,
) {
	for _, t := range s.tcp {
		if further[t.name.Value] != nil {
			r.Errorf(t.name.At, "a listener already has the name %s: use a different name", quote(t.name.Value))
			return
		}
	}
	names := make(map[listenAddress]string)
	for _, t := range slices.SortedStableFunc(slices.Values(s.tcp), func(a, b *tcpRoute) int {
		return cmp.Or(cmp.Compare(min(len(a.sni.Value), 1), min(len(b.sni.Value), 1)), cmp.Compare(a.name.Value, b.name.Value))
	}) {
		if !t.listen.IsSet() {
			continue
		}
		at := listenAddress{cmp.Or(t.listen.Value.host, s.host.Value), t.listen.Value.port}
		acceptsProxy := t.acceptsProxy.Or(s.proxyProtocol.Value)
		if names[at] == "" {
			l := &resourcev1.Listener{
				Host: at.host, Port: at.port, ProxyProtocol: acceptsProxy, Tcp: true,
				Additional: &resourcev1.AdditionalListener{},
			}
			names[at], further[t.name.Value] = t.name.Value, l
			ports.add(t.name.Value, syntax.OptionAt(at.port, t.listen.At), l)
		}
		t.listener = syntax.OptionAt(names[at], t.listen.At)
		l := further[names[at]]
		if l.ProxyProtocol != acceptsProxy {
			r.Errorf(t.at, "proxy_protocol conflicts with the route %s on the same port: use the same value", names[at])
		}
		if t.acceptsProxy.Value && len(s.trustedProxies.Value) == 0 {
			r.Errorf(t.acceptsProxy.At, "requires trusted_proxies: list the addresses of the proxies that send the header")
		}
		if t.ssl.Value {
			if l.Certificate = model.CertificateName; !certificate {
				r.Errorf(t.ssl.At, "TLS requires a certificate: "+
					"set cert_file and key_file, or acme, in the ssl section")
			}
		}
	}
}

// checkSharedPorts reports TCP routes that conflict with other TCP or HTTP routes on the same listener.
func (r tcpDecoder) checkSharedPorts(routes tcpRoutes, certificates []filePair, out *model.Resources) {
	listeners, hosts := httpListeners(out), httpHosts(out)
	owners, byName := make(map[[2]string]string), make(map[string]*tcpRoute)
	for _, t := range routes {
		byName[t.name.Value] = t
		listener, shown := t.listener.Value, model.ListenerDisplayName(t.listener.Value)
		for _, host := range hostsOrAll(t.sni.Value) {
			if other := owners[[2]string{listener, host}]; other != "" && host == "" {
				r.Errorf(t.listener.At, "the route %s also uses this port: use a different port, or set sni", other)
			} else if other != "" {
				r.Errorf(t.sni.At, "the route %s also matches %s on this port: remove the name from one route", other, host)
			}
			owners[[2]string{listener, host}] = t.name.Value
		}
		switch l := listeners[listener]; {
		case t.listen.IsSet():
		case l == nil:
			r.Errorf(t.listener.At, "unknown listener %s%s", quote(shown), listenerAdvice(listener, listeners))
		case len(t.sni.Value) == 0 && (hosts[listener] != nil || l.GetHttpsRedirect()):
			r.Errorf(t.listener.At, "the listener %s also serves HTTP: set sni, or use listen with a different port", shown)
		case t.ssl.Value && !model.HasTLS(l):
			r.Errorf(t.ssl.At, "the listener %s has no TLS: enable TLS on it, or use listen with a different port", shown)
		case model.HasTLS(l) && hosts[listener] != nil:
			r.warnCoalescing(t, certificates, out)
		}
	}
	claims := out.TCPClaims()
	for _, listener := range slices.Sorted(maps.Keys(hosts)) {
		for _, host := range slices.Sorted(maps.Keys(hosts[listener])) {
			if t := byName[claims.Route(listener, host)]; t != nil && t.sni.IsSet() && model.HasTLS(listeners[listener]) {
				r.Warnf(t.sni.At, "captures all connections for %s, so the HTTP route %s is unreachable on this listener",
					host, quote(hosts[listener][host]))
			}
		}
	}
}

func hostsOrAll(hosts []string) []string {
	if len(hosts) == 0 {
		return wildcardList
	}
	return hosts
}

// httpHosts returns the name of an HTTP route for each listener and host. The empty host stands for all hosts.
func httpHosts(r *model.Resources) map[string]map[string]string {
	defaults := []string{model.ListenerName}
	for name, l := range r.FurtherListeners {
		if l.GetAdditional().GetDefault() {
			defaults = append(defaults, name)
		}
	}
	all := make(map[string]map[string]string)
	for name, route := range r.Routes {
		if route.Tcp != nil {
			continue
		}
		listeners := route.Listeners
		if len(listeners) == 0 {
			listeners = defaults
		}
		for _, listener := range listeners {
			if all[listener] == nil {
				all[listener] = make(map[string]string)
			}
			for _, host := range hostsOrAll(route.Hosts) {
				all[listener][host] = min(name, cmp.Or(all[listener][host], name))
			}
		}
	}
	return all
}

// warnCoalescing warns if a certificate for HTTPS also covers one of a TCP route's names. Browsers then send that
// host's requests on a connection that they opened for another host (RFC 9113 section 9.1.1).
func (r tcpDecoder) warnCoalescing(t *tcpRoute, certificates []filePair, out *model.Resources) {
	var shared []string // names on certificates that cover more than one host
	for _, c := range certificates {
		if names := model.CertificateNames(c.leaf); len(names) > 1 || len(names) == 1 && isWildcardHost(names[0]) {
			shared = append(shared, names...)
		}
	}
	if out.ACME != nil {
		issued, _ := out.ClassifyACMENames()
		shared = append(shared, slices.DeleteFunc(issued, func(name string) bool { return !isWildcardHost(name) })...)
	}
	for _, name := range shared {
		for _, host := range t.sni.Value {
			_, parent, _ := strings.Cut(host, ".")
			if name == "*."+parent || slices.Contains(slices.Collect(model.HostPatterns(name)), host) {
				r.Warnf(t.sni.At, "the certificate for %s also covers %s, so browsers may reuse an HTTPS connection for it; "+
					"nodes respond with 421, and browsers retry on a new connection", name, host)
				return
			}
		}
	}
}

func isWildcardHost(host string) bool { return strings.HasPrefix(host, "*.") }
