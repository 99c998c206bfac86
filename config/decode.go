package config

import (
	"net/netip"
	"slices"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/legacy"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// schemeOf returns the URL scheme of client requests. Templates may need it before the ssl section is read.
func schemeOf(top value) string {
	for name, node := range syntax.Pairs(top.Node) {
		if ssl := top.Child(name.Value, node); name.Value == "ssl" && ssl.Node.Kind == yaml.MappingNode {
			for name, node := range syntax.Pairs(ssl.Node) {
				if on := new(syntax.Reader); name.Value == "enabled" {
					if enabled, _ := on.Bool(ssl.Child(name.Value, node)); enabled {
						return "https"
					}
				}
			}
		}
	}
	return "http"
}

// documentSettings is the top level of a config, as written.
type documentSettings struct {
	cluster   option[string]
	team      option[string]
	server    serverSettings
	ssl       option[sslSettings]
	redirects []legacy.Redirect
}

const notUsed = "this section is ignored"

var documentSection = section[*reader, documentSettings]{
	Form:         "sections, such as server:",
	AnchorPrefix: "x-",
	Keys: []key[*reader, documentSettings]{
		{Name: "cluster", Since: 3, Form: "name", Doc: "the cluster's name; `apply`, `plan` and `diff` reject an unnamed or " +
			"differently named cluster",
			Read: func(r *reader, v value, d *documentSettings) { d.cluster.Take(v, r.clusterName) }},
		{Name: "team", Since: 4, Form: "name",
			Doc:  "the [team](../guides/teams.md) that owns this config, as if `--team` were given; any other team is rejected",
			Read: func(r *reader, v value, d *documentSettings) { d.team.Take(v, r.teamName) }},
		{Name: "include", Form: "list of paths", Default: "[]",
			Doc:  "the files, directories or glob patterns to merge into this config, relative to this file",
			Read: loaderKey(includeShape)},
		{Name: "variables", Form: "mapping of names to defaults",
			Doc:  "the variables to substitute in values, as `${NAME}`; a variable without a default is required",
			Read: loaderKey(variablesShape)},
		{Name: "server", Form: "section", Doc: "the listeners and routes",
			Read: func(r *reader, v value, d *documentSettings) {
				r.defaultGuards = r.guardsOfDefaults(v) // the defaults may follow the routes
				serverSection.Read(r, v, &d.server)
			}},
		{Name: "ssl", Form: "section", Doc: "TLS settings for client connections",
			Read: func(r *reader, v value, d *documentSettings) {
				d.ssl.Take(v, func(v value) (s sslSettings, ok bool) {
					return s, sslSection.Read(sslDecoder{r.fileReader}, v, &s)
				})
			}},
		{Name: "extensions", Form: "list of extensions", Default: "[]",
			Doc:  "the Python server's extensions; those of type routing define routes",
			Read: func(r *reader, v value, _ *documentSettings) { r.legacy.Extensions(v) }},
		{Name: "http", Use: syntax.Unused, Note: legacy.UnusedHTTP,
			Read: func(*reader, value, *documentSettings) {}}, // read after server; see ResolveStatic
		{Name: "locations", Use: syntax.Unused, Note: legacy.NoAuthentication,
			Read: func(r *reader, v value, _ *documentSettings) { r.legacy.PasswordLocations(v) }},
		{Name: "logging", Use: syntax.Unused, Note: notUsed + ": use --log-format and --log-level on the nodes"},
		{Name: "redirect_instructions", Since: 3, Use: syntax.Unused, Note: "move it under server",
			Read: func(r *reader, v value, d *documentSettings) { r.legacy.Redirects(v, &d.redirects) }},
		{Name: "backlog", Use: syntax.Unused, Note: notUsed},
		{Name: "security", Use: syntax.Unused, Note: notUsed,
			Read: func(r *reader, v value, _ *documentSettings) { r.legacy.Security(v) }},
		{Name: "version", Use: syntax.Unused, Note: "the version is ignored"},
		{Name: "reverse_proxy", Use: syntax.Misplaced, Note: "move it under server"},
		{Name: "assertions", Use: syntax.Misplaced, Note: "move it under server"},
		{Name: "tcp", Use: syntax.Misplaced, Note: "move it under server"},
		{Name: "trusted_proxies", Use: syntax.Misplaced, Note: "move it under server"},
		{Name: "host", Use: syntax.Misplaced, Note: "move it under server"},
		{Name: "port", Use: syntax.Misplaced, Note: "move it under server"},
	},
}

// serverSettings is the server section as written.
type serverSettings struct {
	host           option[string]
	port           option[uint32]
	httpPort       option[uint32]
	httpsPort      option[uint32]
	http3          option[bool]
	listeners      option[[]listenerSettings]
	proxyProtocol  option[bool]
	trustedProxies option[[]netip.Prefix]
	clientIPHeader option[string]
	localBackends  option[bool]
	timeouts       option[model.ClientTimeouts]
	requestSample  option[bool]
	cache          option[*resourcev1.CacheLimits]
	dns            option[*resourcev1.DnsRecords]
	tracing        option[*resourcev1.Tracing]
	rollout        option[rolloutSettings]
	defaults       option[*entry]
	routes         option[*routeSet]
	tcp            tcpRoutes
	assertions     []assertionSettings
	redirects      []legacy.Redirect
}

var serverSection = section[*reader, serverSettings]{
	Form: "a mapping with host, port and reverse_proxy",
	Keys: []key[*reader, serverSettings]{
		{Name: "host", Form: "host name or IP address",
			Doc: "the address that every node listens on, unless overridden by `--listen`; " +
				"the default is all IPv4 and IPv6 addresses, and `0.0.0.0` is IPv4 only",
			Read: func(r *reader, v value, s *serverSettings) { s.host.Take(v, listenerDecoder{r.Reader}.listenHost) }},
		{Name: "port", Form: "number, 1 to 65535", Default: "8000", Doc: "the port that every node listens on",
			Read: func(r *reader, v value, s *serverSettings) { s.port.Take(v, r.Port) }},
		{Name: "http_port", Form: "number, 1 to 65535",
			Doc:  "an additional plain HTTP port that redirects the hosts of routes and certificates to HTTPS",
			Read: func(r *reader, v value, s *serverSettings) { s.httpPort.Take(v, r.Port) }},
		{Name: "https_port", Form: "number, 1 to 65535",
			Doc:  "the public port used in HTTPS redirects and advertised for HTTP/3, if it differs from `port`",
			Read: func(r *reader, v value, s *serverSettings) { s.httpsPort.Take(v, r.Port) }},
		{Name: "http3", Form: "true or false", Default: "false",
			Doc:  "also serves HTTP/3, on the same port number over UDP; see [HTTP/3](../guides/protocols.md#http3)",
			Read: func(r *reader, v value, s *serverSettings) { s.http3.Take(v, r.Bool) }},
		{Name: "listeners", Form: "list of listeners", Default: "[]", Doc: "additional addresses that every node listens on",
			Read: func(r *reader, v value, s *serverSettings) { s.listeners.Take(v, listenerDecoder{r.Reader}.decode) }},
		{Name: "proxy_protocol", Form: "true or false", Default: "false",
			Doc: "expects a PROXY protocol header (version 1 or 2) with the client address on connections from trusted " +
				"proxies; other connections are served without one",
			Read: func(r *reader, v value, s *serverSettings) { s.proxyProtocol.Take(v, r.Bool) }},
		{Name: "trusted_proxies", Form: "list of networks and addresses", Default: "[]",
			Doc: "X-Forwarded-* and X-Request-ID from these addresses are trusted and extended, " +
				"as is `Forwarded` if X-Forwarded-* is absent; for other clients these headers are replaced, " +
				"and `Forwarded` is removed",
			Read: func(r *reader, v value, s *serverSettings) { s.trustedProxies.Take(v, r.Networks) }},
		{Name: "client_ip_header", Since: 5, Form: "header name, or off",
			Doc: "the only header from which the client address of a trusted proxy's request is read, " +
				"such as `CF-Connecting-IP`; a list is read from the right, and `Forwarded` is ignored; " +
				"with `off`, no header is trusted, and `trusted_proxies` applies only to the PROXY protocol",
			Read: func(r *reader, v value, s *serverSettings) {
				s.clientIPHeader.TakeUnlessOff(r, v, model.NoClientIPHeader, listenerDecoder{r.Reader}.clientIPHeader)
			}},
		{Name: "local_backends", Since: 5, Form: "true or false", Default: "true",
			Doc: "with false, nodes do not connect to loopback, link-local, unspecified or cloud metadata addresses " +
				"for a `host` or `srv` backend, a mirror or an auth service",
			Read: func(r *reader, v value, s *serverSettings) { s.localBackends.Take(v, r.Bool) }},
		{Name: "timeouts", Form: "section", Doc: "client and shutdown timeouts",
			Read: func(r *reader, v value, s *serverSettings) {
				s.timeouts.Take(v, timeoutsDecoder{r.Reader}.decodeClient)
			}},
		{Name: "request_sample", Form: "true or false", Default: "true",
			Doc: "nodes keep a sample of the last hour's requests in memory, for `pyservectl plan`; " +
				"see [Security](../concepts/security.md#sampled-requests)",
			Read: func(r *reader, v value, s *serverSettings) { s.requestSample.Take(v, r.Bool) }},
		{Name: "cache", Since: 3, Form: "section", Doc: "the size of each node's response cache",
			Read: func(r *reader, v value, s *serverSettings) { s.cache.Take(v, cacheDecoder{r.Reader}.limits) }},
		{Name: "dns", Form: "section", Doc: "DNS records that track the nodes; see [DNS](../guides/dns.md)",
			Read: func(r *reader, v value, s *serverSettings) { s.dns.Take(v, dnsDecoder{r.fileReader}.decode) }},
		{Name: "tracing", Form: "section", Doc: "exports request traces to an OpenTelemetry collector; see [Traces](../guides/monitoring.md#traces)",
			Read: func(r *reader, v value, s *serverSettings) {
				s.tracing.TakeUnlessOff(r, v, nil, tracingDecoder{r.fileReader}.decode)
			}},
		{Name: "rollout", Form: "section",
			Doc:  "the rollout strategy for new configs; see [rollouts](../guides/rollouts.md)",
			Read: func(r *reader, v value, s *serverSettings) { s.rollout.Take(v, rolloutDecoder{r.Reader}.decode) }},
		{Name: "assertions", Since: 5, Form: "list of assertions", Default: "[]",
			Doc: "requests that must get the expected response before a config or a deploy takes effect; " +
				"see [assertions](../guides/assertions.md)",
			Read: func(r *reader, v value,
				s *serverSettings) {
				s.assertions = assertionDecoder{r.fileReader}.list(v)
			}},
		{Name: "defaults", Form: "route options", Doc: "default options for routes that do not set them",
			Read: func(r *reader, v value, s *serverSettings) { s.defaults.Take(v, r.defaults) }},
		{Name: "reverse_proxy", Form: "list of routes", Default: "[]", Doc: "the routes, which map requests to backends",
			Read: func(r *reader, v value, s *serverSettings) { s.routes.Take(v, r.routes) }},
		{Name: "tcp", Since: 3, Form: "list of TCP routes", Default: "[]",
			Doc:  "forwards connections by port or TLS server name; see [TCP routes](tcp.md)",
			Read: func(r *reader, v value, s *serverSettings) { s.tcp = tcpDecoder{r}.routes(v) }},
		{Name: "redirect_instructions", Since: 3, Form: "list of paths and URLs", Default: "[]",
			Doc: "the Python server's redirects: " +
				"requests for the exact path get a 302 redirect, unless a route or location matches",
			Read: func(r *reader, v value, s *serverSettings) { r.legacy.Redirects(v, &s.redirects) }},
		{Name: "backlog", Use: syntax.Unused, Note: "this Python server setting is ignored"},
		{Name: "proxy_timeout", Use: syntax.Unused, Note: "unsupported setting: " +
			"set timeout in a location, or timeouts in a route"},
		{Name: "default_root", Use: syntax.Unused, Note: "this Python server setting is ignored"},
		{Name: "locations", Use: syntax.Unused, Note: legacy.NoAuthentication,
			Read: func(r *reader, v value, _ *serverSettings) { r.legacy.PasswordLocations(v) }},
		{Name: "serve_static", Since: 3, Form: "true or false", Default: "false",
			Doc:  "publishes the Python server's `static_dir` and `root` directories for otherwise unmatched requests",
			Read: func(r *reader, v value, _ *serverSettings) { r.legacy.ReadServeStatic(v) }},
		{Name: "static_dir", Form: "text", Default: legacy.DefaultStaticDir,
			Doc:  "with `serve_static`: the directory served at `/` and `/static/`; also read from `http.static_dir`",
			Read: func(r *reader, v value, _ *serverSettings) { r.legacy.StaticDir(v) }},
		{Name: "templates_dir", Use: syntax.Unused, Note: "this Python server setting is ignored"},
		{Name: "ssl", Use: syntax.Misplaced, Note: "move it to the top level, next to server"},
	},
}

func (r *reader) routes(v value) (*routeSet, bool) {
	set := newRouteSet(r)
	add := func(item value) {
		if e, ok := r.entry(item); ok {
			if r.observeRoute != nil {
				r.observeRoute(item, e.key())
			}
			set.add(e)
		}
		r.Release(item)
	}
	ok := r.List(v, `a list in which each route begins with "- "`, add)
	r.EachDeferredRoute(v, add)
	return set, ok
}

// decode converts the top level of a loaded config to resources. They are incomplete if errors were reported.
func (r *reader) decode(top value) *model.Resources {
	r.Scheme, r.legacy.ServeStatic = schemeOf(top), legacy.ServesStatic(top)
	var d documentSettings
	if !documentSection.Read(r, top, &d) {
		return nil
	}
	if d.team.IsSet() {
		r.checkTeamKeys(top, "the config of team "+d.team.Value+" ("+r.LineOf(d.team.At)+")")
	}
	r.legacy.ResolveStatic(top)
	out := &model.Resources{
		Listener:     r.mainListener(&d.server),
		Certificates: make(map[string]*resourcev1.Certificate),
		Routes:       make(map[string]*resourcev1.Route),
		Pools:        make(map[string]*resourcev1.Pool),
		DNS:          d.server.dns.Value,
		Rollout:      d.server.rollout.Value.resource(),
		Guards:       d.guards(),
	}
	if d.server.port.Value == 443 && !d.ssl.IsSet() {
		r.Warnf(d.server.port.At, "port 443 serves plain HTTP: add ssl: {enabled: true} with acme or cert_file, "+
			"or ssl: {enabled: false} if that is intended")
	}
	certificates := r.addListeners(&d, out)
	hasRoute := r.addRoutes(top, &d, out) || len(d.server.tcp) > 0
	tcpDecoder{r}.addRoutes(&d.server, certificates, out)
	sslDecoder{r.fileReader}.warnBypassedCertificates(d.ssl.Value.clientAuth.Value, out)
	r.addFiles(out)
	acmeDecoder{r.fileReader}.checkACME(&d.ssl.Value, out)
	sslDecoder{r.fileReader}.checkLocalCA(&d.ssl.Value, out)
	sslDecoder{r.fileReader}.warnHostsWithoutCertificate(d.ssl.At, out)
	assertionDecoder{r.fileReader}.add(d.server.assertions, d.team.IsSet() || r.Tolerates(ForTeam), out)
	out.Secrets, out.ControlSecrets, out.Guards.Syntax = r.secrets, r.controlSecrets, r.Newest
	if r.ErrorCount() == 0 && !hasRoute {
		r.rejectEmpty(top)
	}
	return out
}

// mainListener returns the listener for server.port, without its TLS settings.
func (r *reader) mainListener(s *serverSettings) *resourcev1.Listener {
	listener := &resourcev1.Listener{
		Host: s.host.Value, // empty means all addresses
		Port: s.port.Or(8000),

		ProxyProtocol: s.proxyProtocol.Value,
		Timeouts:      s.timeouts.Or(model.DefaultClientTimeouts).Resource(),
		Tracing:       s.tracing.Value,
		Cache:         s.cache.Value,
		ErrorPages:    s.defaults.Value.pagesWithoutRoute(),

		NoRequestSample: !s.requestSample.Or(true),
		NoLocalBackends: !s.localBackends.Or(true),
		ClientIpHeader:  s.clientIPHeader.Value,
	}
	if r.redirectsToHTTPS {
		listener.HttpsPort = s.httpsPort.Value
	}
	for _, network := range s.trustedProxies.Value {
		listener.TrustedProxies = append(listener.TrustedProxies, network.String())
	}
	r.warnUntrustedHeaders(len(s.trustedProxies.Value))
	if s.clientIPHeader.Or(model.NoClientIPHeader) != model.NoClientIPHeader && len(s.trustedProxies.Value) == 0 {
		r.Warnf(s.clientIPHeader.At, "has no effect: list the proxies that send the header in trusted_proxies")
	}
	if s.proxyProtocol.Value && len(s.trustedProxies.Value) == 0 {
		r.Errorf(s.proxyProtocol.At, "requires trusted_proxies: list the addresses of the proxies that send the header")
	}
	return listener
}

// addListeners adds the certificates, the additional listeners and the TLS settings to out. It returns the
// certificate files.
func (r *reader) addListeners(d *documentSettings, out *model.Resources) (certificates []filePair) {
	if d.ssl.IsSet() {
		usedByOther := slices.ContainsFunc(d.server.listeners.Value, func(l listenerSettings) bool { return l.ssl.Value }) ||
			d.server.tcp.terminateTLS()
		certificates = sslDecoder{r.fileReader}.addCertificates(d.ssl.At, &d.ssl.Value, usedByOther, out)
	}
	listenerDecoder{r.Reader}.checkHTTP3(d.server.http3, d.server.proxyProtocol, out.Listener.Certificate != "",
		"enable it with ssl: {enabled: true}")
	if out.Listener.Http3 = d.server.http3.Value; out.Listener.Http3 {
		out.Listener.Http3Port = d.server.httpsPort.Value
	}
	listenerDecoder{r.Reader}.addListeners(&d.server, out,
		out.Certificates[model.CertificateName] != nil || d.ssl.Value.isAutomatic())
	d.ssl.Value.addTLS(out)
	if listeners := out.Listeners(); len(out.Certificates) > 0 {
		for _, c := range d.ssl.Value.certificates {
			sslDecoder{r.fileReader}.checkTLSListeners(c.listeners, listeners, "certificates")
		}
	}
	sslDecoder{r.fileReader}.addClientAuth(d.ssl.Value.clientAuth.Value, out)
	return certificates
}

// addRoutes adds the HTTP routes and their pools to out, and reports whether any of the routes is useful.
func (r *reader) addRoutes(top value, d *documentSettings, out *model.Resources) bool {
	routes := d.server.routes.Value
	if routes == nil {
		routes = newRouteSet(r)
	}
	routes.defaults = d.server.defaults.Value
	routes.checkListeners(httpListeners(out))
	routes.checkUnreached()
	redirects := routes.loopAdvice()
	hasRoute := r.legacy.AddRoutes(legacyTable{routes}, top, append(d.redirects, d.server.redirects...))
	if routes.ofTeam = d.team.IsSet() || r.Tolerates(ForTeam); !routes.ofTeam {
		routes.warnOwnListeners(d.server.tcp, out.Listeners())
	}
	routes.resources(out)
	routes.warnLoops(redirects, out)
	return hasRoute
}
