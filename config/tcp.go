package config

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// maxTCPRoutes limits server.tcp. Each route may open a port on every node.
const maxTCPRoutes = 1000

// tcpRoute is an item of server.tcp as written. entry holds its backends and the options shared with HTTP
// routes.
type tcpRoute struct {
	entry
	name, listener, onUnhealthy option[string]
	listen                      option[listenAddress]
	sni                         option[[]string]
	ssl, acceptsProxy           option[bool]
	rejectPercent               option[float64]
	tcpTimeouts                 option[*resourcev1.TcpTimeouts]
}

type tcpRoutes []*tcpRoute

// terminateTLS reports whether any route terminates TLS and so needs a certificate.
func (all tcpRoutes) terminateTLS() bool {
	return slices.ContainsFunc(all, func(t *tcpRoute) bool { return t.ssl.Value })
}

// listenAddress is the value of listen. host is empty for a bare port.
type listenAddress struct {
	host string
	port uint32
}

type tcpDecoder struct{ *reader }

var tcpSection = section[tcpDecoder, tcpRoute]{
	Form: "a mapping such as {name: postgres, listen: 5432, backends: [10.0.0.1:5432]}",
	Keys: []key[tcpDecoder, tcpRoute]{
		{Name: "name", Form: "text", Doc: "identifies the route in commands, metrics and logs, and its port in `--listen`",
			Read: func(r tcpDecoder, v value, t *tcpRoute) { t.name.Take(v, r.name) }},
		{Name: "listen", Form: "PORT or HOST:PORT",
			Doc: "the address that every node listens on; a bare port binds `server.host`. Routes with `sni` can " +
				"share an address",
			Read: func(r tcpDecoder, v value, t *tcpRoute) { t.listen.Take(v, r.listen) }},
		{Name: "listener", Form: "name",
			Doc: "the listener whose port is shared: " +
				"`main` or an entry in `server.listeners`; an alternative to `listen`",
			Read: func(r tcpDecoder, v value, t *tcpRoute) { t.listener.Take(v, listenerDecoder{r.Reader}.listenerName) }},
		{Name: "sni", Form: "list of hosts",
			Doc:  "matches only TLS connections for these server names; `\"*.example.com\"` matches any subdomain",
			Read: func(r tcpDecoder, v value, t *tcpRoute) { t.sni.Take(v, matchDecoder{r.Reader}.serverNames) }},
		{Name: "ssl", Form: "true or false", Default: "false",
			Doc: "terminates the client's TLS with the settings in the `ssl` section; for TLS to a backend, " +
				"set the backend's `ssl`",
			Read: func(r tcpDecoder, v value, t *tcpRoute) { t.ssl.Take(v, r.Bool) }},
		{Name: "proxy_protocol", Form: "true or false",
			Doc: "expects a PROXY protocol header from trusted proxies; requires `listen`; " +
				"the default is `server.proxy_protocol`",
			Read: func(r tcpDecoder, v value, t *tcpRoute) { t.acceptsProxy.Take(v, r.Bool) }},
		{Name: "backends", Form: "list of backends",
			Doc: "the backends; as in an HTTP route, but `host` requires `port`",
			Read: func(r tcpDecoder, v value, t *tcpRoute) {
				if !r.RecordsShape(v, func() shape { return optionShape("backends") }) {
					t.backends.Take(v, backendDecoder{r.Reader}.backends)
				}
			}},
		{Name: "on_unhealthy", Form: "keep or close", Default: "keep",
			Doc:  "whether to keep or close open connections to an endpoint that fails its health check",
			Read: func(r tcpDecoder, v value, t *tcpRoute) { t.onUnhealthy.Take(v, r.AsChoice("keep", "close")) }},
		{Name: "reject_percent", Since: 4, Form: "number, 0 to 100", Default: "0",
			Doc: "the percentage of connections to close immediately, to shed load or test clients; fractions are allowed",
			Read: func(r tcpDecoder, v value, t *tcpRoute) {
				t.rejectPercent.Take(v, tracingDecoder{r.fileReader}.percentage)
			}},
		{Name: "timeouts", Form: "section", Doc: "the connect and idle timeouts",
			Read: func(r tcpDecoder, v value, t *tcpRoute) { t.tcpTimeouts.TakeUnlessOff(r, v, nil, r.timeouts) }},
		sharedOption("health_check", ""),
		sharedOption("send_proxy_protocol", ""),
		sharedOption("ip", ""),
		sharedOption("tls", ""),
		sharedOption("load_balancing", "the load balancing policy; only the client address can be hashed"),
		sharedOption("slow_start", ""),
		sharedOption("outlier_detection", "ejects endpoints that do not accept connections"),
		sharedOption("circuit_breaker", "limits concurrent connections; the default is no limit"),
		{Name: "host", Use: syntax.Misplaced, Note: "use listen for the node address and backends for the upstream addresses"},
		{Name: "port", Use: syntax.Misplaced, Note: "use listen for the node port and backends for the upstream ports"},
		{Name: "hosts", Use: syntax.Misplaced, Note: "use sni"},
	},
}

// sharedOption returns the key of an option shared with HTTP routes. A non-empty doc replaces its description.
func sharedOption(name, doc string) key[tcpDecoder, tcpRoute] {
	o := routeOptions[slices.IndexFunc(routeOptions, func(o routeOption) bool { return o.name == name })]
	if doc == "" {
		doc = o.about
	}
	return key[tcpDecoder, tcpRoute]{Name: name, Since: o.since, Form: o.form, Default: o.initial, Doc: doc,
		Read: func(r tcpDecoder, v value, t *tcpRoute) {
			if r.RecordsShape(v, func() shape { return optionShape(name) }) {
				return
			}
			t.ownPolicies()
			o.read(r.reader, v, &t.entry)
		}}
}

var tcpTimeoutsSection = section[timeoutsDecoder, model.TCPTimeouts]{
	Form: "a mapping such as {connect: 5s, idle: 1h}",
	Keys: []key[timeoutsDecoder, model.TCPTimeouts]{
		{Name: "connect", Form: "duration, 1ms to 10m", Default: "5s",
			Doc:  "the timeout for each connection attempt, including a TLS handshake with the backend",
			Read: func(r timeoutsDecoder, v value, t *model.TCPTimeouts) { r.connectTimeout(v, &t.Connect) }},
		{Name: "idle", Form: "duration, 1ms to 8784h, or 0s", Default: "0s",
			Doc:  "the timeout for connections that are idle in both directions; 0s means no limit",
			Read: func(r timeoutsDecoder, v value, t *model.TCPTimeouts) { r.timeLimit(v, &t.Idle) }},
	},
}

// timeouts reads a TCP route's timeouts section. It returns nil if all timeouts have their default values.
func (r tcpDecoder) timeouts(v value) (*resourcev1.TcpTimeouts, bool) {
	defaults := model.TCPTimeoutsOf(nil)
	t, out := defaults, &resourcev1.TcpTimeouts{}
	if ok := tcpTimeoutsSection.ReadValid(timeoutsDecoder{r.Reader}, v, &t); !ok || t == defaults {
		return nil, ok
	}
	if t.Connect != defaults.Connect {
		out.Connect = durationpb.New(t.Connect)
	}
	if t.Idle > 0 {
		out.Idle = durationpb.New(t.Idle)
	}
	return out, true
}

func (r tcpDecoder) name(v value) (string, bool) {
	name, ok := listenerDecoder{r.Reader}.newListenerName(v)
	if name == "none" {
		r.Errorf(v, `"none" is reserved for unmatched requests: use a different name`)
		return "", false
	}
	return name, ok
}

func (r tcpDecoder) listen(v value) (at listenAddress, ok bool) {
	const form = `PORT or HOST:PORT, such as 5432, 10.0.0.1:5432 or "[::1]:5432"`
	if r.RecordsShape(v, func() shape { return shape{"type": []string{"integer", "string"}} }) {
		return at, false
	}
	text, ok := r.Text(v, form)
	if !ok {
		return at, false
	}
	host, port := "", text
	if colon := strings.LastIndexByte(text, ':'); colon >= 0 {
		host, port = text[:colon], text[colon+1:]
	}
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil || number == 0 || strings.Contains(host, ":") && host[0] != '[' {
		r.Errorf(v, "invalid address %s: expected %s, with a port from 1 to 65535", quote(text), form)
		return at, false
	}
	if at.port = uint32(number); host == "*" {
		r.Errorf(v, `"*" is not an address: use %d to listen on server.host, or 0.0.0.0:%[1]d for all IPv4 addresses`, number)
		return at, false
	}
	if host != "" {
		if at.host, err = syntax.ParseHost(host, syntax.Address.HostOnly); err != nil {
			r.Errorf(v, "%s", err)
		}
	}
	return at, err == nil
}

func (r matchDecoder) serverNames(v value) ([]string, bool) { return r.serverNamesUpTo(v, maxHosts) }

func (r matchDecoder) serverNamesUpTo(v value, limit int) ([]string, bool) {
	names, ok := r.hostPatternsUpTo(v, limit)
	for _, name := range names {
		if strings.Trim(name, "0123456789.") == "" || strings.Contains(name, ":") {
			r.Errorf(v, "%s is an IP address, which clients do not send as a server name: use a host name", quote(name))
			return nil, false
		}
	}
	return names, ok
}

// routes reads server.tcp, and returns the routes that are valid in isolation.
func (r tcpDecoder) routes(v value) (all tcpRoutes) {
	r.List(v, `a list in which each route begins with "- "`, func(item value) {
		t := &tcpRoute{entry: *newEntry(item.Where())}
		switch {
		case syntax.IsNull(item.Node):
			r.WrongValue(item, "expected "+tcpSection.Form)
		case !tcpSection.ReadValid(r, item, t) || !r.check(t):
		case len(all) == maxTCPRoutes:
			r.Errorf(item, "too many TCP routes (limit %d)", maxTCPRoutes)
		default:
			all = append(all, t)
		}
	})
	return all
}

// check reports missing keys, conflicting keys, and options that do not apply to TCP routes.
func (r tcpDecoder) check(t *tcpRoute) bool {
	before := r.ErrorCount()
	if !t.name.IsSet() {
		r.Errorf(t.at, "missing route name: add one, such as name: postgres")
	}
	switch {
	case !t.listen.IsSet() && !t.listener.IsSet():
		r.Errorf(t.at, "missing port: set either listen (such as listen: 5432) or both listener and sni")
	case t.listen.IsSet() && t.listener.IsSet():
		r.Errorf(t.listener.At, "cannot be combined with listen: remove one of them")
	case t.listener.IsSet() && t.acceptsProxy.IsSet():
		r.Errorf(t.acceptsProxy.At, "cannot be combined with listener: set proxy_protocol on the listener instead")
	}
	if !t.backends.IsSet() {
		r.Errorf(t.at, "missing backends: add a list such as backends: [10.0.0.1:5432]")
	}
	for _, b := range t.backends.Value {
		if _, socket := syntax.SocketPath(b.host.Value); socket && b.port.IsSet() {
			r.Errorf(b.port.At, "a Unix socket has no port: remove port")
		} else if !socket && b.source == nil && !b.port.IsSet() {
			r.Errorf(b.at, "missing backend port")
		}
		if b.http2.IsSet() {
			r.Errorf(b.http2.At, "applies only to HTTP routes: remove it")
		}
	}
	if l := t.balancing.Value; l.GetHashOn() > resourcev1.HashOn_HASH_ON_CLIENT_IP {
		r.Errorf(t.balancing.At, "a TCP route can hash only the client address: remove hash")
	} else if l.GetPanicPercent() > 0 {
		r.Errorf(t.balancing.At, "TCP routes never use unhealthy backends: remove panic_percent")
	}
	if t.onUnhealthy.Value == "close" && t.check.Value.GetType() == resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_NONE {
		r.Warnf(t.onUnhealthy.At, "without a health check, connections are closed only when their endpoint is removed")
	}
	if t.tls.IsSet() && !t.check.Value.GetSsl() &&
		!slices.ContainsFunc(t.backends.Value, func(b backend) bool { return b.ssl.Value }) {
		r.Warnf(t.tls.At, "has no effect: no backend of this route has ssl: true")
	}
	return r.ErrorCount() == before
}

// addRoutes adds the TCP routes and their pools to out, which must already contain the listeners and HTTP
// routes.
func (r tcpDecoder) addRoutes(s *serverSettings, certificates []filePair, out *model.Resources) {
	check, size := model.DefaultHealthCheck(), 0
	for _, t := range s.tcp {
		name := t.name.Value
		if out.Routes[name] != nil {
			r.Errorf(t.name.At, "another route already has the name %s: use a different name", quote(name))
			continue
		}
		out.Routes[name] = &resourcev1.Route{
			Listeners: []string{t.listener.Value}, Pool: name, Ip: t.ip.Value,
			Tcp: &resourcev1.TcpRoute{
				Sni: t.sni.Value, Ssl: t.ssl.Value, Timeouts: t.tcpTimeouts.Value, CloseUnhealthy: t.onUnhealthy.Value == "close",
				RejectPercent: t.rejectPercent.Value,
			},
		}
		group := routeGroup{name: name, first: &t.entry, policies: t.policies, backends: t.backends.Value}
		out.Pools[name] = group.pool(r.reader, check)
		if size += proto.Size(out.Routes[name]) + proto.Size(out.Pools[name]); size > maxResourceBytes {
			r.Errorf(t.at, "resources exceed %d MiB in total: use fewer YAML aliases, or smaller files", maxResourceBytes>>20)
			return
		}
		if d := s.defaults.Value; d != nil && d.ip.Value != nil && !t.ip.IsSet() {
			r.Warnf(t.at, "server.defaults.ip does not apply to TCP routes: set ip here, or ip: off to allow all clients")
		}
	}
	if len(s.tcp) > 0 && r.ErrorCount() == 0 {
		r.checkSharedPorts(s.tcp, certificates, out)
	}
}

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
	issued := append(out.ACMENames(), out.LocalNames()...)
	shared = append(shared, slices.DeleteFunc(issued, func(name string) bool {
		return !isWildcardHost(name)
	})...)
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
