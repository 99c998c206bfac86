package config

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// maxListeners limits server.listeners. Every node opens a port for each.
	maxListeners = 100
	// longestListenerName is the length limit of a listener's name, in bytes.
	longestListenerName = 64
)

// listenerSettings is an item of server.listeners as written.
type listenerSettings struct {
	at            place
	name          option[string]
	host          option[string]
	port          option[uint32]
	ssl           option[bool]
	proxyProtocol option[bool]
	isDefault     option[bool]
	http3         option[bool]
}

var listenersSection = section[listenerSettings]{
	form:   "a mapping such as {name: internal, port: 8081}",
	advise: addressAdvice,
	keys: []key[listenerSettings]{
		{name: "name", form: "text", about: "for `listeners` of a route, and for commands and logs",
			read: func(r *reader, v value, l *listenerSettings) { take(&l.name, v, r.newListenerName) }},
		{name: "host", form: "host name or IP address", about: "the address that every node listens on, unless its `--listen` differs; without it every address",
			read: func(r *reader, v value, l *listenerSettings) { take(&l.host, v, r.listenHost) }},
		{name: "port", form: "number, 1 to 65535", about: "",
			read: func(r *reader, v value, l *listenerSettings) { take(&l.port, v, r.port) }},
		{name: "ssl", form: "true or false", initial: "false", about: "TLS, with the certificates of the section `ssl`, also if `ssl.enabled` is false",
			read: func(r *reader, v value, l *listenerSettings) { take(&l.ssl, v, r.boolean) }},
		{name: "proxy_protocol", form: "true or false", initial: "false", about: "as `server.proxy_protocol`",
			read: func(r *reader, v value, l *listenerSettings) { take(&l.proxyProtocol, v, r.boolean) }},
		{name: "default", form: "true or false", initial: "false", about: "the listener also serves the routes without `listeners`",
			read: func(r *reader, v value, l *listenerSettings) { take(&l.isDefault, v, r.boolean) }},
		{name: "http3", form: "true or false", initial: "false", about: "as `server.http3`",
			read: func(r *reader, v value, l *listenerSettings) { take(&l.http3, v, r.boolean) }},
	},
}

// checkHTTP3 reports why a listener cannot have HTTP/3.
func (r *reader) checkHTTP3(on, proxyProtocol option[bool], tls bool, enable string) {
	switch {
	case !on.value:
	case !tls:
		r.errorf(on.at, "HTTP/3 is always encrypted, and this listener has no TLS: %s, or delete http3", enable)
	case proxyProtocol.value:
		r.errorf(on.at, "HTTP/3 has no PROXY protocol, so nodes would take the proxy for the client: delete http3 or proxy_protocol")
	}
}

// listeners reads server.listeners.
func (r *reader) listeners(v value) ([]listenerSettings, bool) {
	var all []listenerSettings
	ok := r.list(v, "a list such as [{name: internal, port: 8081}]", func(item value) {
		l := listenerSettings{at: item.where()}
		if isNull(item.node) {
			r.wrongValue(item, "write "+listenersSection.form)
			return
		}
		if !listenersSection.read(r, item, &l) {
			return
		}
		if !item.has("name") {
			r.errorf(item, "the listener has no name: write one, such as name: internal")
		}
		if !item.has("port") {
			r.errorf(item, "the listener has no port: write one, such as port: 8081")
		}
		if all = append(all, l); len(all) == maxListeners+1 {
			r.errorf(item, "there are more than %d listeners: write fewer", maxListeners)
		}
	})
	return all, ok
}

// newListenerName reads the name of a further listener.
func (r *reader) newListenerName(v value) (string, bool) {
	name, ok := r.listenerName(v)
	if ok && (name == model.ListenerName || name == model.PlainListenerName) {
		r.errorf(v, "%s is the name of the listener of %s: write another name", quote(v.node.Value),
			map[string]string{model.ListenerName: "server.port", model.PlainListenerName: "server.http_port"}[name])
		return "", false
	}
	return name, ok
}

// listenerName reads the name of a listener, and returns that of its resource.
func (r *reader) listenerName(v value) (string, bool) {
	name, ok := r.text(v, "a name such as internal")
	if !ok {
		return "", false
	}
	odd := func(c rune) bool { return !model.IsUnreserved(byte(c)) || c >= 0x80 || c == '~' }
	if name == "" || len(name) > longestListenerName || strings.ContainsFunc(name, odd) {
		r.errorf(v, "%s is not a name: write up to %d letters, digits, dots, underscores and hyphens", quote(name), longestListenerName)
		return "", false
	}
	if name == model.MainListener {
		return model.ListenerName, true
	}
	return name, true
}

// listenersOfRoute reads the key listeners of a route. The names are sorted, because their order has no meaning.
func (r *reader) listenersOfRoute(v value) ([]string, bool) {
	before := r.errorCount()
	var names []string
	r.list(r.words(v), "a list such as [internal]", func(item value) {
		name, ok := r.listenerName(item)
		switch {
		case !ok:
		case slices.Contains(names, name):
			r.warnf(item, "%s is listed twice", quote(item.node.Value))
		default:
			names = append(names, name)
		}
	})
	if len(names) == 0 && r.errorCount() == before {
		r.errorf(v, "the list has no listener: write one, or delete listeners")
	}
	slices.Sort(names)
	return names, r.errorCount() == before
}

// addListeners adds the further listeners to out, which has the main one. certificate is whether the document has a certificate.
func (r *reader) addListeners(s *serverSettings, out *model.Resources, certificate bool) {
	ports := listenerPorts{r: r}
	ports.add(model.MainListener, s.port, out.Listener)
	further := make(map[string]*resourcev1.Listener)
	if s.httpPort.isSet() {
		plain := &resourcev1.Listener{
			Host: out.Listener.Host, Port: s.httpPort.value, ProxyProtocol: out.Listener.ProxyProtocol, HttpsRedirect: true, HttpsPort: s.httpsPort.value,
		}
		if out.Listener.Certificate == "" {
			r.errorf(s.httpPort.at, "redirects to https, but ssl is off: switch it on with ssl: {enabled: true}, or write server.port for plain HTTP")
		}
		ports.add(model.PlainListenerName, s.httpPort, plain)
		further[model.PlainListenerName] = plain
	} else if s.httpsPort.isSet() && !s.http3.value {
		r.warnf(s.httpsPort.at, "is not used: it is the port in the redirects of http_port, and for HTTP/3")
	}
	for _, l := range s.listeners.value {
		resource := &resourcev1.Listener{
			Host: l.host.value, Port: l.port.value, ProxyProtocol: l.proxyProtocol.value, Http3: l.http3.value,
			Additional: &resourcev1.AdditionalListener{Default: l.isDefault.value},
		}
		if l.ssl.value {
			if resource.Certificate = model.CertificateName; !certificate {
				r.errorf(l.ssl.at, "TLS needs a certificate: write cert_file and key_file in the section ssl")
			}
		}
		r.checkHTTP3(l.http3, l.proxyProtocol, l.ssl.value, "write ssl: true")
		if l.proxyProtocol.value && len(s.trustedProxies.value) == 0 {
			r.errorf(l.proxyProtocol.at, "needs trusted_proxies: write the addresses of the proxies that send the header")
		}
		ports.add(l.name.value, l.port, resource)
		if further[l.name.value] != nil && l.name.isSet() {
			r.errorf(l.name.at, "another listener has the name %s: write another name", quote(l.name.value))
		}
		further[l.name.value] = resource
	}
	if len(further) > 0 {
		out.FurtherListeners = further
	}
}

// listenerPorts finds listeners that cannot listen at the same time.
type listenerPorts struct {
	r    *reader
	used []usedPort
}

type usedPort struct {
	name     string
	at       place
	resource *resourcev1.Listener
}

func (p *listenerPorts) add(name string, port option[uint32], l *resourcev1.Listener) {
	for _, other := range p.used {
		if l.Port > 0 && other.resource.Port == l.Port && overlap(other.resource.Host, l.Host) {
			where := ", the default of server.port"
			if other.at.isSet() {
				where = " on " + p.r.lineOf(other.at)
			}
			p.r.errorf(port.at, "the listener %s has port %d too%s: write another port", other.name, l.Port, where)
			return
		}
	}
	p.used = append(p.used, usedPort{name, port.at, l})
}

// overlap reports whether two hosts to listen on certainly have an address in common. Empty is every address.
func overlap(a, b string) bool {
	if a == b {
		return true
	}
	first, errFirst := netip.ParseAddr(a)
	second, errSecond := netip.ParseAddr(b)
	every := func(host string, ip netip.Addr) bool { return host == "" || ip == netip.IPv6Unspecified() }
	switch {
	case every(a, first) || every(b, second):
		return true
	case errFirst != nil || errSecond != nil:
		return false // a name
	}
	return first.Is4() && second.Is4() && (first.IsUnspecified() || second.IsUnspecified())
}

// checkListeners reports routes for listeners that do not exist, and those that a listener would serve twice.
func (s *routeSet) checkListeners(all map[string]*resourcev1.Listener) {
	for _, g := range s.groups {
		for _, name := range g.first.listeners.value {
			l := all[name]
			if l == nil {
				s.r.errorf(g.first.listeners.at, "there is no listener %s%s", quote(name), listenerAdvice(name, all))
				continue
			}
			if name == model.ListenerName || l.GetHttpsRedirect() || l.GetAdditional().GetDefault() {
				s.refuseTwice(g, name)
			}
		}
	}
}

// refuseTwice reports a route if another one without listeners matches the same requests.
func (s *routeSet) refuseTwice(g *routeGroup, listener string) {
	rule := g.first.rule()
	for _, host := range g.first.claimedHosts() {
		if other := s.claimant(claim{rule, site{host: host}}); other != nil {
			s.r.errorf(g.first.listeners.at, "the listener %s already serves the route on %s, which matches the same requests and names no listener: write listeners there too",
				model.ShownListener(listener), s.r.lineOf(other.first.at))
			return
		}
	}
}

func listenerAdvice(name string, all map[string]*resourcev1.Listener) string {
	if name == model.PlainListenerName {
		return ": write server.http_port, or another name"
	}
	var names []string
	for _, one := range slices.Sorted(maps.Keys(all)) {
		names = append(names, model.ShownListener(one))
	}
	if near := visible.Nearest(name, names); near != "" {
		return fmt.Sprintf(": did you mean %s?", near)
	}
	return fmt.Sprintf(": write %s, or add it to server.listeners", visible.OneOf(names))
}
