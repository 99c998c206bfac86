// Package nginx translates an nginx config into the rules of package model.
//
// The rules follow nginx's request processing: select the server, run its rewrite directives, select the
// location, run its rewrite directives, check access, and produce the content. If a block contains an
// unsupported directive that is not known to be harmless, the converted block fails closed.
package nginx

import (
	"errors"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/cmd/internal/convert/model"
)

type converter struct {
	model.Config
	included  model.Included
	files     int
	upstreams map[string]*directive
	zones     map[string]*directive // limit_req_zone by name
	servers   []*server
	defaults  map[endpoint]*server
	// clientLists caches clientsOf by the list's first directive, since all locations may inherit a long block list.
	clientLists map[*directive][2]*model.Cond
	// realIP is an unsupported real_ip directive, if any. If it is set, conditions on the client's address
	// evaluate to unknown.
	realIP *directive
}

// endpoint is a socket with its address family. Nodes serve both families on one listener.
type endpoint struct {
	model.Socket
	ipv6 bool
}

type server struct {
	*directive
	scope   *scope
	sockets []model.Socket
	names   []string
	rules   []model.Rule
}

// Read translates a main config, or a file with server or location blocks.
func Read(file model.File, included model.Included) (*model.Config, error) {
	c := &converter{
		included: included, upstreams: map[string]*directive{}, zones: map[string]*directive{},
		defaults: map[endpoint]*server{}, clientLists: map[*directive][2]*model.Cond{},
	}
	top, err := parse(file)
	if err == nil {
		top, err = c.include(top, 0)
	}
	if err != nil {
		return nil, err
	}
	c.Settings, c.Decodes = model.Count(top), true
	start := model.Position{File: file.Name, Line: 1}
	http := &scope{block: top}
	streams := http.own("stream")
	if d := first(http.own("http")); d != nil {
		c.unsupported(top) // nothing outside the http block affects requests
		http = &scope{block: d.Block}
	} else if streams == nil && slices.ContainsFunc(http.own("server"), isStreamServer) {
		streams, http = []*directive{{Block: top}}, &scope{}
	} else if http.own("server") == nil && http.own("location") != nil {
		c.Listf(start, "locations outside a server block apply to all hosts on port 80")
		http = &scope{block: []*directive{{Position: start, Name: "server", Block: top}}}
	}
	c.collect(http)
	if len(c.servers) == 0 && len(c.upstreams) == 0 && streams == nil {
		return nil, errors.New(file.Name + " has no server block")
	}
	if len(c.servers) == 0 && streams == nil {
		c.Listf(start, "no server block: convert the file that includes this one")
	}
	c.trustProxies(http)
	for _, s := range c.servers {
		r := request{converter: c, server: s, scope: s.scope, block: s.directive}
		s.rules = slices.Concat(c.tls(s), c.unsupported(s.Block), r.script(s.Block, request.locations))
	}
	c.Rules = append(c.unsupported(http.block), c.selectServer()...)
	c.prepareACME()
	for _, d := range streams {
		c.stream(d)
	}
	return &c.Config, nil
}

// collect finds the servers, upstreams and rate limit zones.
func (c *converter) collect(http *scope) {
	for _, d := range http.block {
		switch d.Name {
		case "upstream":
			c.upstreams[strings.ToLower(d.Arg(0))] = d
		case "limit_req_zone":
			name, _, _ := strings.Cut(parameter(d, "zone"), ":")
			c.zones[name] = d
		case "server":
			s := &server{directive: d, scope: http.inner(d)}
			for _, names := range s.scope.own("server_name") {
				s.names = append(s.names, names.Args...)
			}
			c.listen(s)
			c.servers = append(c.servers, s)
		}
	}
}

// parameter returns the value of an argument of the form name=value.
func parameter(d *directive, name string) string {
	for _, arg := range d.Args {
		if value, ok := strings.CutPrefix(arg, name+"="); ok {
			return value
		}
	}
	return ""
}

func (c *converter) listen(s *server) {
	listens := s.scope.own("listen")
	if listens == nil {
		listens = []*directive{{Position: s.Position, Name: "listen", Args: []string{"80"}}}
	}
	for _, d := range listens {
		at, ok := c.listenAddress(d)
		if !ok {
			continue
		}
		c.Listen(at.Socket, model.SocketOptions{
			TLS: d.Has("ssl") || d.Has("quic") || s.scope.value("ssl") == "on", HTTP3: d.Has("quic"),
			ProxyProtocol: d.Has("proxy_protocol"), IPv4Only: !at.ipv6,
		})
		if !slices.Contains(s.sockets, at.Socket) {
			s.sockets = append(s.sockets, at.Socket)
		}
		if c.defaults[at] == nil || d.Has("default_server") || d.Has("default") {
			c.defaults[at] = s
		}
	}
}

// listenAddress parses a listen directive. It records a finding and returns false if the address is unsupported.
func (c *converter) listenAddress(d *directive) (at endpoint, ok bool) {
	address := d.Arg(0)
	if strings.Trim(address, "0123456789") == "" {
		address = "*:" + address
	}
	host, port, ok := splitAddress(address, 80)
	if !ok || strings.HasPrefix(address, "unix:") || d.Has("udp") {
		c.Listf(d.Position, "%s: only a single TCP port is supported", d)
		return at, false
	}
	at = endpoint{model.Socket{Host: host, Port: port}, strings.Contains(host, ":")}
	if model.OneOf(host, "* 0.0.0.0 ::") {
		at.Host = ""
	}
	return at, true
}

// splitAddress splits HOST[:PORT], using port as the default.
func splitAddress(address string, port int) (string, int, bool) {
	host, digits, err := net.SplitHostPort(address)
	if err != nil {
		host, digits = strings.Trim(address, "[]"), strconv.Itoa(port)
	}
	port, err = strconv.Atoi(digits)
	_, _, hostErr := net.SplitHostPort(net.JoinHostPort(host, digits))
	return host, port, err == nil && hostErr == nil && port > 0 && port < 1<<16 && host != "" && !strings.ContainsAny(host, "$/")
}

// defaultServer returns the server for unknown hosts on a socket.
func (c *converter) defaultServer(socket model.Socket) *server {
	if s := c.defaults[endpoint{socket, false}]; s != nil {
		return s
	}
	return c.defaults[endpoint{socket, true}]
}

// hosts splits the server names into supported hosts and unsupported patterns.
func (s *server) hosts() (hosts, patterns []string) {
	for _, name := range s.names {
		switch lower := strings.ToLower(name); {
		case name == "" || name == "_" || name == "*":
		case strings.HasPrefix(name, "~") || strings.HasSuffix(name, "*") || strings.Contains(name, "$"):
			patterns = append(patterns, name)
		case strings.HasPrefix(name, "."):
			hosts = append(hosts, lower[1:], "*"+lower)
		default:
			hosts = append(hosts, lower)
		}
	}
	return hosts, patterns
}

// selectServer returns the rules that select a server block, in nginx's order of precedence: exact names, the
// longest leading wildcard, trailing wildcards and regexes, and the default server.
func (c *converter) selectServer() []model.Rule {
	var exact, unknown, fallback []model.Rule
	wildcards := map[int][]model.Rule{} // keyed by length
	// nginx prefers a socket with a specific address to a wildcard socket, so the access rules of servers bound
	// to a specific address must come first.
	var bound, others []*server
	for _, s := range c.servers {
		if slices.ContainsFunc(s.sockets, func(at model.Socket) bool { return !c.IsShadowed(at) }) {
			others = append(others, s)
		} else {
			bound = append(bound, s)
		}
	}
	for _, s := range append(bound, others...) {
		rule := func(sockets []model.Socket, when *model.Cond) model.Rule {
			return model.Rule{At: s.Position, When: model.And(c.On(s.Position, sockets...), when), Block: s.rules}
		}
		hosts, patterns := s.hosts()
		var named, isDefault []model.Socket
		for _, socket := range s.sockets {
			if c.defaultServer(socket) == s {
				isDefault = append(isDefault, socket)
			} else if c.defaults[endpoint{socket, true}] == s {
				unknown = append(unknown, rule([]model.Socket{socket}, c.UnknownURL(s.Position,
					"this is the default server of port %d for IPv6 only, but nodes use one default for both address families",
					socket.Port)))
			}
			if c.defaultServer(socket) != s || c.hasOverlappingServer(s, hosts) {
				named = append(named, socket)
			}
		}
		fallback = append(fallback, rule(isDefault, nil))
		if named == nil {
			continue
		}
		hosts = slices.DeleteFunc(hosts, func(host string) bool {
			contested := strings.HasPrefix(host, "*") && c.hasOverlappingServer(s, []string{host})
			if contested {
				wildcards[len(host)] = append(wildcards[len(host)], rule(named, model.Hosts(host)))
			}
			return contested
		})
		exact = append(exact, rule(named, model.Hosts(hosts...)))
		for _, name := range patterns {
			unknown = append(unknown, rule(named, c.UnknownURL(s.scope.find("server_name").Position,
				`server_name %s: expected an exact name or "*.name": list the hosts and convert again`, name)))
		}
	}
	for length := 255; length > 0; length-- {
		exact = append(exact, wildcards[length]...)
	}
	return slices.Concat(exact, unknown, fallback)
}

// hasOverlappingServer reports whether another server on one of s's sockets may match one of the hosts.
func (c *converter) hasOverlappingServer(s *server, hosts []string) bool {
	covers := func(a, b string) bool { return a == b || strings.HasPrefix(a, "*") && strings.HasSuffix(b, a[1:]) }
	for _, other := range c.servers {
		shared := func(at model.Socket) bool { return slices.Contains(other.sockets, at) }
		if other == s || !slices.ContainsFunc(s.sockets, shared) {
			continue
		}
		names, patterns := other.hosts()
		for _, host := range hosts {
			overlaps := func(name string) bool { return covers(name, host) || covers(host, name) }
			if patterns != nil || slices.ContainsFunc(names, overlaps) {
				return true
			}
		}
	}
	return false
}

// socketsWhere returns the condition that a request arrived on a matching socket of the server.
func (c *converter) socketsWhere(s *server, match func(model.Socket) bool) *model.Cond {
	sockets := slices.DeleteFunc(slices.Clone(s.sockets), func(at model.Socket) bool { return !match(at) })
	if len(sockets) == len(s.sockets) {
		return nil
	}
	return c.On(s.Position, sockets...)
}

// tls converts a server's certificates, and returns rules for the TLS restrictions that cannot be converted.
func (c *converter) tls(s *server) (rules []model.Rule) {
	hasTLS := func(s *server) bool { return slices.ContainsFunc(s.sockets, c.IsTLS) }
	if !hasTLS(s) {
		return nil
	}
	// Nodes have one TLS config for all hosts.
	uniform := func(name string) bool {
		return !slices.ContainsFunc(c.servers, func(other *server) bool {
			return hasTLS(other) && other.scope.value(name) != s.scope.value(name)
		})
	}
	files, keys := s.scope.all("ssl_certificate"), s.scope.all("ssl_certificate_key")
	for i, file := range files {
		if i >= len(keys) || !isFileName(file.Arg(0)) || !isFileName(keys[i].Arg(0)) {
			c.Listf(file.Position, "%s: add the certificate and its key to ssl.certificates", file.Name)
			continue
		}
		c.SSL.AddCertificate(file.Arg(0), keys[i].Arg(0))
	}
	if d := s.scope.find("ssl_protocols"); d != nil && len(d.Args) == 1 && d.Arg(0) == "TLSv1.3" {
		if c.SSL.MinVersion = "1.3"; !uniform("ssl_protocols") {
			c.Listf(d.Position, "%s: ssl.min_version applies to all hosts", d)
		}
	}
	closeTLS := func(d *directive, message string) {
		closed := []model.Rule{c.Close(d.Position, "%s: %s", d, message)}
		rules = append(rules, model.Rule{When: c.socketsWhere(s, c.IsTLS), Block: closed})
	}
	if d := s.scope.find("ssl_reject_handshake"); d != nil && d.Arg(0) == "on" {
		closeTLS(d, "nodes complete the handshake with the default certificate")
	}
	if d := s.scope.find("ssl_verify_client"); d != nil && d.Arg(0) != "off" {
		mode, ca := map[string]string{"on": "require", "optional": "request"}[d.Arg(0)], s.scope.value("ssl_client_certificate")
		if mode != "" && ca != "" && uniform("ssl_verify_client") && uniform("ssl_client_certificate") {
			c.SSL.ClientAuth = model.Map{"mode": mode, "ca_file": ca}
		} else {
			closeTLS(d, "ssl.client_auth requires the same CA file and mode for all hosts")
		}
	}
	return rules
}

// isFileName reports whether a certificate or key is a fixed file name rather than inline data or a variable.
func isFileName(text string) bool {
	scheme, _, found := strings.Cut(text, ":")
	return text != "" && !strings.Contains(text, "$") && !(found && model.OneOf(scheme, "data engine store"))
}

// trustProxies converts the directives of nginx's real_ip module. PyServe nodes have a single list of trusted
// proxies, and read the client address only from X-Forwarded-For or the PROXY protocol.
func (c *converter) trustProxies(http *scope) {
	s := http
	if len(c.servers) == 1 {
		s = c.servers[0].scope
	}
	sources := s.all("set_real_ip_from")
	var visit func(block []*directive)
	visit = func(block []*directive) {
		for _, d := range block {
			if d.Name == "set_real_ip_from" && !slices.Contains(sources, d) ||
				d.Name == "real_ip_header" && sources != nil && d != s.find(d.Name) {
				c.realIP = d
			}
			visit(d.Block)
		}
	}
	visit(http.block)
	for _, d := range sources {
		network, err := model.ParseNetwork(d.Arg(0))
		if err != nil || !model.OneOf(strings.ToLower(s.value("real_ip_header")), "x-forwarded-for proxy_protocol") {
			c.realIP = d
		}
		c.TrustedProxies = append(c.TrustedProxies, network.String())
	}
	if c.realIP != nil {
		c.TrustedProxies = nil
		c.unknownClient()
	}
}

func (c *converter) unknownClient() *model.Cond {
	return c.Unknown(c.realIP.Position,
		"%s: nodes read the client's address from X-Forwarded-For sent by server.trusted_proxies, for all routes", c.realIP)
}
