package config

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"time"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Tolerance makes [Parse] accept documents that it would otherwise reject. It reports warnings instead of errors.
type Tolerance uint8

const (
	// AllowEmpty accepts a document without routes.
	AllowEmpty Tolerance = 1 + iota
	// AcceptedBefore is the fallback for a config that may be in use and is refused without it. It accepts a config without
	// routes or with an unusable source file, and reads wildcards in paths, methods and hosts literally, as 0.1.0 did.
	// That changes the meaning of valid configs, so try without it first.
	AcceptedBefore
)

// Parse returns the resources of a document and of the files that it names. It returns all problems at once: up to
// [MaxProblems], and a count of the others. The resources are nil if any problem is an error.
//
// It calls files at most once for each name. If files is nil, no file can be read. Parse does not keep the document.
func Parse(document []byte, files Files, tolerate ...Tolerance) (*model.Resources, Problems) {
	return parse(document, files, time.Now(), tolerate...)
}

// NamedFiles returns the names of the files that [Parse] would read, without duplicates and in the same order. The
// document may have problems, but must be valid YAML.
func NamedFiles(document []byte) []string {
	var names []string
	parse(document, func(name string) ([]byte, error) {
		if !isFileMarker(name) {
			names = append(names, name)
		}
		return nil, errors.New("only its name is wanted")
	}, time.Now())
	return names
}

func parse(document []byte, files Files, now time.Time, tolerate ...Tolerance) (*model.Resources, Problems) {
	return parseInPieces(pieceBytes, document, files, now, tolerate...)
}

// parseInPieces is parse with another limit for the length of a piece. 0: the document is parsed as a whole.
func parseInPieces(size int, document []byte, files Files, now time.Time, tolerate ...Tolerance) (*model.Resources, Problems) {
	if files == nil {
		files = func(string) ([]byte, error) { return nil, errors.New("files are not available") }
	}
	r := &reader{files: newFileCache(files), now: now, tolerate: tolerate}
	separators := separatorProblems(document)
	for _, p := range separators {
		r.warnf(place{line: int32(p.Line), column: int32(p.Column)}, "%s", p.Message)
	}
	root := r.parseRoutesApart(document, size)
	if root == nil {
		var problems Problems
		if root, problems = parseText(document); problems != nil {
			if separators != nil { // the likely cause
				return nil, separators
			}
			if other := otherText(document); other != nil {
				return nil, other
			}
			return nil, withoutContent(document, problems)
		}
	}
	top := value{node: target(root)}
	if isNull(top.node) {
		r.errorf(top, "the document is empty: write a server section")
		return nil, r.problems()
	}
	if !hasKeyOf(&documentSection, top.node) {
		return nil, foreignTree(document, root)
	}
	if !checkTree(r, root) {
		if r.pieces != nil { // an error in the other routes may come first
			return parseInPieces(0, document, r.files.get, now, tolerate...)
		}
		return nil, r.problems()
	}
	if r.refuseOther(top) {
		return nil, r.problems()
	}
	r.scheme = schemeOf(top)
	resources := r.document(top)
	if r.needsWhole {
		return parseInPieces(0, document, r.files.get, now, tolerate...)
	}
	if r.errorCount() > 0 && len(r.sources) > 0 && r.tolerates(AcceptedBefore) && !r.tolerates(withoutSources) {
		return parseInPieces(size, document, r.files.get, now, append(slices.Clone(tolerate), withoutSources)...)
	}
	r.reportSuspicions()
	if r.errorCount() > 0 {
		resources = nil
	}
	return resources, r.problems()
}

// schemeOf returns the scheme of client requests. Templates may need it before the ssl section is read.
func schemeOf(top value) string {
	for name, node := range pairs(top.node) {
		if ssl := top.at(name.Value, node); name.Value == "ssl" && ssl.node.Kind == yaml.MappingNode {
			for name, node := range pairs(ssl.node) {
				if on := (&reader{}); name.Value == "enabled" {
					if enabled, _ := on.boolean(ssl.at(name.Value, node)); enabled {
						return "https"
					}
				}
			}
		}
	}
	return "http"
}

// documentSettings is the top level of a document, as written.
type documentSettings struct {
	server    serverSettings
	ssl       option[sslSettings]
	locations locationSet
	security  securitySettings
	redirects []redirection
}

const notUsed = "the cluster does not use this section"

var documentSection = section[documentSettings]{
	form:         "sections, such as server:",
	anchorPrefix: "x-",
	keys: []key[documentSettings]{
		{name: "server", form: "section", about: "where the nodes listen, and the routes",
			read: func(r *reader, v value, d *documentSettings) {
				r.defaultGuards = r.guardsOfDefaults(v) // the defaults may follow the routes
				serverSection.read(r, v, &d.server)
			}},
		{name: "ssl", form: "section", about: "TLS between clients and nodes",
			read: func(r *reader, v value, d *documentSettings) {
				take(&d.ssl, v, func(v value) (s sslSettings, ok bool) { return s, sslSection.read(r, v, &s) })
			}},
		{name: "extensions", form: "list of extensions", initial: "[]", about: "PyServe's extensions; those of type routing define routes",
			read: func(r *reader, v value, d *documentSettings) { r.extensions(v, &d.locations, &d.security) }},
		{name: "http", use: unused, note: notUsed + ": nodes serve no files"},
		{name: "locations", use: unused, note: noAuthentication,
			read: func(r *reader, v value, d *documentSettings) { r.passwordLocations(v, &d.server.passwords) }},
		{name: "logging", use: unused, note: notUsed + ": nodes log as their --log-format and --log-level say"},
		{name: "redirect_instructions", use: unused, note: "write it below server",
			read: func(r *reader, v value, d *documentSettings) { r.redirections(v, &d.redirects) }},
		{name: "backlog", use: unused, note: notUsed},
		{name: "security", use: unused, note: notUsed,
			read: func(r *reader, v value, d *documentSettings) { r.security(v, &d.security) }},
		{name: "version", use: unused, note: "the cluster does not use the version"},
		{name: "reverse_proxy", use: misplaced, note: "write it below server"},
		{name: "trusted_proxies", use: misplaced, note: "write it below server"},
		{name: "host", use: misplaced, note: "write it below server"},
		{name: "port", use: misplaced, note: "write it below server"},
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
	timeouts       option[model.ClientTimeouts]
	requestSample  option[bool]
	dns            option[*resourcev1.DnsRecords]
	tracing        option[*resourcev1.Tracing]
	rollout        option[*resourcev1.Rollout]
	defaults       option[*entry]
	routes         option[*routeSet]
	redirects      []redirection
	passwords      []passwordLocation
}

var serverSection = section[serverSettings]{
	form: "a mapping with host, port and reverse_proxy",
	keys: []key[serverSettings]{
		{name: "host", form: "host name or IP address", about: "the address that every node listens on, unless its `--listen` differs; without it every address, IPv4 and IPv6, and with `0.0.0.0` only IPv4",
			read: func(r *reader, v value, s *serverSettings) { take(&s.host, v, r.listenHost) }},
		{name: "port", form: "number, 1 to 65535", initial: "8000", about: "the port that every node listens on",
			read: func(r *reader, v value, s *serverSettings) { take(&s.port, v, r.port) }},
		{name: "http_port", form: "number, 1 to 65535", about: "plain HTTP beside TLS: redirects to https, for the hosts of routes and certificates",
			read: func(r *reader, v value, s *serverSettings) { take(&s.httpPort, v, r.port) }},
		{name: "https_port", form: "number, 1 to 65535", about: "the port in these redirects and for HTTP/3, if clients use another one than `port`",
			read: func(r *reader, v value, s *serverSettings) { take(&s.httpsPort, v, r.port) }},
		{name: "http3", form: "true or false", initial: "false", about: "HTTP/3 beside HTTP/1.1 and HTTP/2, on the UDP port of the same number; see [HTTP/3](http3.md)",
			read: func(r *reader, v value, s *serverSettings) { take(&s.http3, v, r.boolean) }},
		{name: "listeners", form: "list of listeners", initial: "[]", about: "further addresses that every node listens on",
			read: func(r *reader, v value, s *serverSettings) { take(&s.listeners, v, r.listeners) }},
		{name: "proxy_protocol", form: "true or false", initial: "false", about: "connections from trusted proxies begin with a PROXY protocol header, version 1 or 2, with the client's address; other connections are served without one",
			read: func(r *reader, v value, s *serverSettings) { take(&s.proxyProtocol, v, r.boolean) }},
		{name: "trusted_proxies", form: "list of networks and addresses", initial: "[]", about: "X-Forwarded-* and X-Request-ID from these addresses are trusted and extended, and so is `Forwarded` without X-Forwarded-*; from other clients they are replaced, and `Forwarded` is removed",
			read: func(r *reader, v value, s *serverSettings) { take(&s.trustedProxies, v, r.networks) }},
		{name: "timeouts", form: "section", about: "timeouts for clients, and how a node stops",
			read: func(r *reader, v value, s *serverSettings) { take(&s.timeouts, v, r.clientTimeouts) }},
		{name: "request_sample", form: "true or false", initial: "true", about: "nodes keep a sample of the last hour's requests in memory, for `pyservectl plan`; see [Security](security.md#sampled-requests)",
			read: func(r *reader, v value, s *serverSettings) { take(&s.requestSample, v, r.boolean) }},
		{name: "dns", form: "section", about: "DNS records that follow the nodes; see [DNS](dns.md)",
			read: func(r *reader, v value, s *serverSettings) { take(&s.dns, v, r.dnsRecords) }},
		{name: "tracing", form: "section", about: "traces of requests, for an OpenTelemetry collector; see [Traces](tracing.md)",
			read: func(r *reader, v value, s *serverSettings) { takeUnlessOff(r, &s.tracing, v, nil, r.tracing) }},
		{name: "rollout", form: "section", about: "how a new configuration reaches the nodes; see [rollouts](rollouts.md)",
			read: func(r *reader, v value, s *serverSettings) { take(&s.rollout, v, r.rollout) }},
		{name: "defaults", form: "options of a route", about: "for every route without its own value",
			read: func(r *reader, v value, s *serverSettings) { take(&s.defaults, v, r.defaults) }},
		{name: "reverse_proxy", form: "list of routes", initial: "[]", about: "which requests go to which backends",
			read: func(r *reader, v value, s *serverSettings) { take(&s.routes, v, r.routes) }},
		{name: "redirect_instructions", form: "list of paths and URLs", initial: "[]", about: "PyServe's redirects: requests for exactly this path are redirected with status 302, unless a route or location matches it",
			read: func(r *reader, v value, s *serverSettings) { r.redirections(v, &s.redirects) }},
		{name: "backlog", use: unused, note: "the cluster does not use this setting of PyServe"},
		{name: "proxy_timeout", use: unused, note: "the cluster does not use this setting: write timeout in a location, or timeouts in a route"},
		{name: "default_root", use: unused, note: "the cluster does not use this setting of PyServe"},
		{name: "locations", use: unused, note: noAuthentication,
			read: func(r *reader, v value, s *serverSettings) { r.passwordLocations(v, &s.passwords) }},
		{name: "static_dir", use: unused, note: "the cluster does not use this setting of PyServe"},
		{name: "templates_dir", use: unused, note: "the cluster does not use this setting of PyServe"},
		{name: "ssl", use: misplaced, note: "write it at the top, beside server"},
	},
}

func (r *reader) listenHost(v value) (string, bool) {
	if v.node.Value == "*" {
		r.errorf(v, `"*" is not an address: leave host out for every address, or write 0.0.0.0 for every IPv4 address`)
		return "", false
	}
	return r.host(v, address.hostAndPort)
}

// maxNetworks limits the trusted networks, because every request is compared with them.
const maxNetworks = 10_000

// networks reads a list of networks. It sorts them and removes duplicates, because their order has no meaning.
func (r *reader) networks(v value) ([]netip.Prefix, bool) {
	var out []netip.Prefix
	ok := r.list(v, "a list such as [10.0.0.0/8]", func(item value) {
		network, ok := r.network(item)
		if !ok {
			return
		}
		if out = append(out, network); len(out) == maxNetworks+1 {
			r.errorf(item, "the list has more than %d networks: write larger ones", maxNetworks)
		}
	})
	slices.SortFunc(out, func(a, b netip.Prefix) int {
		return cmp.Or(a.Addr().Compare(b.Addr()), cmp.Compare(a.Bits(), b.Bits()))
	})
	return slices.Compact(out), ok
}

func (r *reader) routes(v value) (*routeSet, bool) {
	set := newRouteSet(r)
	add := func(item value) {
		if e, ok := r.entry(item); ok {
			set.add(e)
		}
		if !r.aliased {
			item.node.Content = nil // frees memory, if the document was parsed as a whole
		}
	}
	ok := r.list(v, `a list, in which each route begins with "- "`, add)
	r.routesApart(v, add)
	return set, ok
}

// document reads a whole document.
func (r *reader) document(top value) *model.Resources {
	var d documentSettings
	if !documentSection.read(r, top, &d) {
		return nil
	}
	for name, node := range pairs(top.node) {
		if name.Value == "http" {
			r.refuseRestrictions(top.at(name.Value, node))
		}
	}
	out := &model.Resources{
		Listener: &resourcev1.Listener{
			Host: d.server.host.value, // empty: all addresses
			Port: d.server.port.or(8000),

			ProxyProtocol: d.server.proxyProtocol.value,
			Timeouts:      d.server.timeouts.or(model.DefaultClientTimeouts).Resource(),
			Tracing:       d.server.tracing.value,
			ErrorPages:    d.server.defaults.value.pagesWithoutRoute(),

			NoRequestSample: !d.server.requestSample.or(true),
		},
		Certificates: make(map[string]*resourcev1.Certificate),
		Routes:       make(map[string]*resourcev1.Route),
		Pools:        make(map[string]*resourcev1.Pool),
		DNS:          d.server.dns.value,
		Rollout:      d.server.rollout.value,
	}
	for _, network := range d.server.trustedProxies.value {
		out.Listener.TrustedProxies = append(out.Listener.TrustedProxies, network.String())
	}
	r.warnUntrustedHeaders(len(d.server.trustedProxies.value))
	if d.server.proxyProtocol.value && len(d.server.trustedProxies.value) == 0 {
		r.errorf(d.server.proxyProtocol.at, "needs trusted_proxies: write the addresses of the proxies that send the header")
	}
	var certificates []filePair
	if d.ssl.isSet() {
		usedByOther := slices.ContainsFunc(d.server.listeners.value, func(l listenerSettings) bool { return l.ssl.value })
		certificates = r.addCertificates(d.ssl.at, &d.ssl.value, usedByOther, out)
	}
	r.checkHTTP3(d.server.http3, d.server.proxyProtocol, out.Listener.Certificate != "", "switch it on with ssl: {enabled: true}")
	if out.Listener.Http3 = d.server.http3.value; out.Listener.Http3 {
		out.Listener.Http3Port = d.server.httpsPort.value
	}
	r.addListeners(&d.server, out, out.Certificates[model.CertificateName] != nil || d.ssl.value.hasACME)
	d.ssl.value.secure(out)
	routes := d.server.routes.value
	if routes == nil {
		routes = newRouteSet(r)
	}
	routes.defaults = d.server.defaults.value
	routes.checkListeners(out.Listeners())
	routes.checkUnreached()
	routes.warnOfLoops(out.Listeners())
	redirects := append(d.redirects, d.server.redirects...)
	d.locations.redirects = len(redirects) > 0
	d.locations.addTo(routes)
	routes.redirect(redirects, &d.locations)
	d.security.narrow(routes)
	routes.protect(d.server.passwords)
	routes.security = &d.security
	isOfUse := func(g *routeGroup) bool { return !g.first.isUnserved && !(g.first.isDeadEnd && servesFiles(top)) }
	hasRoute := slices.ContainsFunc(routes.groups, isOfUse)
	routes.resources(out)
	r.addFiles(out)
	r.checkACME(&d.ssl.value, out)
	r.warnOfHostsWithoutCertificate(d.ssl.at, certificates, out)
	out.Secrets, out.ControlSecrets = r.secrets, r.controlSecrets
	if r.errorCount() == 0 && !hasRoute {
		r.refuseEmpty(top)
	}
	return out
}

// refuseEmpty reports a document without routes. It protects the active routes from a file of another program, a
// truncated file, and a PyServe configuration that only serves files.
func (r *reader) refuseEmpty(top value) {
	cause, advice := "the document has no route, so every request would get 404", "write a route"
	switch is := otherProgram(top); {
	case is != "":
		cause, advice = foreignFile(is), writeRoutes
	case !slices.ContainsFunc(documentSection.keys, func(k key[documentSettings]) bool { return k.use == supported && top.has(k.name) }):
		cause, advice = "this is not a PyServe configuration", "write a server section"
	case servesFiles(top):
		advice = "write a route to a web server, because nodes do not serve files"
	}
	if r.tolerates(AllowEmpty) || r.tolerates(AcceptedBefore) {
		r.warnf(top, "%s: %s", cause, advice)
		return
	}
	r.errorf(top, "%s: %s, or use --allow-empty", cause, advice)
}

// servesFiles reports whether PyServe would serve files with the document.
func servesFiles(top value) bool {
	for name, node := range pairs(top.node) {
		child := top.at(name.Value, node)
		if name.Value == "http" || name.Value == "extensions" || name.Value == "server" && (child.has("static_dir") || child.has("default_root")) {
			return true
		}
	}
	return false
}
