package config

import (
	"cmp"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// backend is a backend entry as written in the config.
type backend struct {
	at     place
	host   option[string]
	port   option[uint32]
	weight option[uint32]
	ssl    option[bool]
	http2  option[resourcev1.Http2]
	backup bool
	source *backendSource // nil for a host or socket
	part   int            // 1-based index of its part in a split, or 0
}

// written returns the positions of the host, port and ssl keys.
func (b *backend) written() []place { return []place{b.host.At, b.port.At, b.ssl.At} }

type backendDecoder struct{ *syntax.Reader }

var backendSection = section[backendDecoder, backend]{
	Form: "HOST:PORT, or a mapping such as {host: 10.0.0.1, port: 8000}",

	Advise: syntax.AddressAdvice,
	Keys: slices.Concat([]key[backendDecoder, backend]{
		{Name: "host", Form: "host name, IP address or Unix socket", Default: "localhost",
			Doc:  "the backend's address; brackets around IPv6 addresses are optional; Unix sockets use `unix:PATH`",
			Read: func(r backendDecoder, v value, b *backend) { b.host.Take(v, r.backendHost) }},
		{Name: "port", Form: "number, 1 to 65535", Default: "80",
			Doc:  "the backend's port; with `kubernetes`, also a port name",
			Read: backendDecoder.backendPort},
		{Name: "weight", Form: "number, 0 to 1000", Default: "1",
			Doc:  "the share of requests, relative to the other backends and divided among its endpoints; 0 sends no new requests",
			Read: func(r backendDecoder, v value, b *backend) { b.weight.Take(v, r.AsUint32(0, maxWeight)) }},
		{Name: "ssl", Form: "true or false", Default: "false", Doc: "connects to this backend over TLS",
			Read: func(r backendDecoder, v value, b *backend) { b.ssl.Take(v, r.Bool) }},
		{Name: "http2", Form: "auto, true or false", Doc: "overrides the route's `http2` for this backend",
			Read: func(r backendDecoder, v value, b *backend) {
				if b.http2.Take(v, r.http2); b.http2.IsSet() && b.http2.Value == resourcev1.Http2_HTTP2_UNSPECIFIED {
					b.http2.Value = resourcev1.Http2_HTTP2_AUTO // explicit, so that it overrides the route's value
				}
			}},
		{Name: "backup", Since: 3, Form: "true or false", Default: "false",
			Doc: "uses this backend only when no other endpoint " +
				"is healthy",
			Read: func(r backendDecoder, v value, b *backend) { b.backup, _ = r.Bool(v) }},
	}, sourceKeys),
}

func (r backendDecoder) http2(v value) (resourcev1.Http2, bool) {
	if r.RecordsShape(v, func() shape { return shape{"enum": []any{"auto", true, false}} }) {
		return 0, false
	}
	if v.Node.Value == "auto" {
		return resourcev1.Http2_HTTP2_UNSPECIFIED, true
	}
	if v.Node.Kind != yaml.ScalarNode || v.Node.Tag != syntax.BoolTag && v.Node.Tag != syntax.StringTag {
		r.WrongValue(v, "expected auto, true or false")
		return 0, false
	}
	on, ok := r.Bool(v)
	if on {
		return resourcev1.Http2_HTTP2_TRUE, ok
	}
	return resourcev1.Http2_HTTP2_FALSE, ok
}

func (r backendDecoder) backends(v value) ([]backend, bool) {
	before := r.ErrorCount()
	var out []backend
	r.List(v, "a list such as [{host: 10.0.0.1, port: 8000}]", func(item value) {
		if b, ok := r.backend(item); ok {
			out = append(out, b)
		}
	})
	if len(out) == 0 && r.ErrorCount() == before {
		r.Errorf(v, "empty list: add a backend such as {host: 10.0.0.1, port: 8000}")
	}
	return out, r.ErrorCount() == before
}

// foreignSocket matches socket paths in other proxies' syntax: "/run/app.sock", "unix//run/app.sock" or
// "http://unix:/run/app.sock:/".
var foreignSocket = regexp.MustCompile(`^(?:http://)?(?:unix[:/]/*)?(/[^:]+)(?::/?)?$`)

// backendHost reads a host, or a socket path prefixed with "unix:".
func (r backendDecoder) backendHost(v value) (string, bool) {
	text := v.Node.Value
	if at, ok := syntax.SocketPath(text); ok {
		if _, ok := r.Text(v, "a host name or an IP address"); !ok {
			return "", false
		}
		if err := syntax.CheckSocket(at); err != nil {
			r.Errorf(v, "%s", err)
			return "", false
		}
		return text, true
	}
	if m := foreignSocket.FindStringSubmatch(text); m != nil && syntax.CheckSocket(m[1]) == nil {
		r.Errorf(v, "%s is not a host: use %s for the Unix socket", quote(text), quote(model.SocketScheme+m[1]))
		return "", false
	}
	return r.Target(v, syntax.Address.Backend)
}

func (r backendDecoder) proxyProtocol(v value) (resourcev1.ProxyProtocol, bool) {
	versions := []string{"off", "v1", "v2"} // in the order of the enum
	word, ok := r.Choice(v, versions)
	return resourcev1.ProxyProtocol(max(0, slices.Index(versions, word))), ok
}

// maxTags is the maximum number of Consul tags of a backend.
const maxTags = 16

// backendSource holds the config keys of a backend that uses service discovery.
type backendSource struct {
	srv, consul, kubernetes, service option[string]
	tags                             option[[]string]
	warning                          option[bool]
	portName                         option[string]
}

// ownSource returns the backend's source for modification, allocating it if needed.
func (b *backend) ownSource() *backendSource {
	if b.source == nil {
		b.source = new(backendSource)
	}
	return b.source
}

var sourceKeys = []key[backendDecoder, backend]{
	{Name: "srv", Form: "DNS name",
		Doc:  "discovers endpoints, with ports, weights and priorities, from SRV records; replaces `host` and `port`",
		Read: func(r backendDecoder, v value, b *backend) { b.ownSource().srv.Take(v, r.srvName) }},
	{Name: "consul", Form: "service name",
		Doc:  "discovers the passing instances of a Consul service; replaces `host` and `port`",
		Read: func(r backendDecoder, v value, b *backend) { b.ownSource().consul.Take(v, r.serviceName) }},
	{Name: "tags", Form: "list of names", Doc: "selects only Consul instances with all of these tags",
		Read: func(r backendDecoder, v value, b *backend) { b.ownSource().tags.Take(v, r.tags) }},
	{Name: "warning", Since: 4, Form: "true or false", Default: "false",
		Doc:  "also uses Consul instances in the state `warning`, with their warning weight",
		Read: func(r backendDecoder, v value, b *backend) { b.ownSource().warning.Take(v, r.Bool) }},
	{Name: "kubernetes", Form: "NAMESPACE/SERVICE",
		Doc: "discovers the endpoints of a Kubernetes Service; replaces `host`; " +
			"`port` is optional for a single-port Service",
		Read: func(r backendDecoder, v value, b *backend) { b.ownSource().kubernetes.Take(v, r.kubernetesService) }},
	{Name: "service", Form: "service name",
		Doc:  "discovers members from `pyservectl service` and Docker labels; replaces `host` and `port`",
		Read: func(r backendDecoder, v value, b *backend) { b.ownSource().service.Take(v, r.serviceName) }},
}

func (r backendDecoder) srvName(v value) (string, bool) {
	text, ok := r.Text(v, "a DNS name such as _api._tcp.example.com")
	if !ok {
		return "", false
	}
	name := strings.ToLower(text)
	if err := syntax.CheckHostName(strings.TrimSuffix(name, ".")); err != nil {
		r.Errorf(v, "%s is not a DNS name: %s", quote(text), err)
		return "", false
	}
	return name, true
}

func (r backendDecoder) serviceName(v value) (string, bool) {
	text, ok := r.Text(v, "a service name such as api")
	if !ok {
		return "", false
	}
	if err := model.CheckServiceName(text); err != nil {
		if a, ok := syntax.SplitAddress(text); ok && a.Port != "" {
			r.Errorf(v, "%s is an address, not a service name: use %s", quote(text), a.Backend())
		} else {
			r.Errorf(v, "%s", err)
		}
		return "", false
	}
	return text, true
}

func (r backendDecoder) tags(v value) ([]string, bool) {
	before := r.ErrorCount()
	var tags []string
	r.List(v, "a list such as [v2]", func(item value) {
		switch tag, ok := r.Text(item, "a tag such as v2"); {
		case !ok:
		case tag == "" || len(tag) > 255:
			r.Errorf(item, "invalid tag: must be 1 to 255 bytes")
		case len(tags) == maxTags:
			r.Errorf(item, "too many tags (limit %d)", maxTags)
		default:
			tags = append(tags, tag)
		}
	})
	slices.Sort(tags)
	return slices.Compact(tags), r.ErrorCount() == before
}

// kubernetesLabel matches the name of a namespace, Service or port (RFC 1123 section 2.1).
var kubernetesLabel = regexp.MustCompile(`^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$`)

func (r backendDecoder) kubernetesService(v value) (string, bool) {
	text, ok := r.Text(v, "NAMESPACE/SERVICE, such as shop/api")
	if !ok {
		return "", false
	}
	if namespace, name, _ := strings.Cut(text, "/"); !kubernetesLabel.MatchString(namespace) || !kubernetesLabel.MatchString(name) {
		r.Errorf(v, "%s is not a Kubernetes Service: expected NAMESPACE/SERVICE in lowercase, such as default/api",
			quote(text))
		return "", false
	}
	return text, true
}

// backendPort reads a port number, or the name of a Kubernetes port.
func (r backendDecoder) backendPort(v value, b *backend) {
	name := v.Node.Value
	if !r.Recording() && (b.source == nil || !b.source.kubernetes.IsSet()) || v.Node.Tag != syntax.StringTag ||
		strings.Trim(name, "0123456789") == "" {
		b.port.Take(v, r.Port)
		return
	}
	if r.RecordsShape(v, func() shape { return shape{"type": "string", "pattern": "^[a-z][-a-z0-9]*$"} }) {
		return
	}
	if !kubernetesLabel.MatchString(name) {
		r.Errorf(v, "%s is not a port: expected a number, or a name such as http", quote(name))
		return
	}
	b.source.portName = syntax.OptionAt(name, v.Where())
}

// backend reads one item of backends: a mapping, HOST:PORT or a URL.
func (r backendDecoder) backend(v value) (b backend, ok bool) {
	b.at = v.Where()
	switch {
	case syntax.IsNull(v.Node):
		r.WrongValue(v, "expected "+backendSection.Form)
		return b, false
	case v.Node.Kind == yaml.ScalarNode && v.Node.Tag == syntax.StringTag:
		return b, r.shortForm(v, &b)
	case v.Node.Kind == yaml.MappingNode && v.Has("kubernetes"): // port may come first
		b.ownSource().kubernetes = syntax.OptionAt("", b.at)
	}
	return b, backendSection.ReadValid(r, v, &b) && r.checkSource(&b)
}

// discoveredName matches the value of a discovery key, but not an address with a port or a URL.
var discoveredName = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`^[\w./-]{1,253}$`)
})

// discoveryAdvice returns the backend entry to suggest for a misplaced service discovery key, or "" if there is
// no suggestion.
func discoveryAdvice(key, name string) string {
	if !slices.Contains([]string{"service", "srv", "consul", "kubernetes"}, key) ||
		!discoveredName().MatchString(name) {
		return ""
	}
	return "{" + key + ": " + name + "}"
}

// shortForm reads "HOST:PORT", "http://HOST[:PORT]", "https://HOST[:PORT]" or "unix:PATH".
// ":PORT" is a port of localhost.
func (r backendDecoder) shortForm(v value, b *backend) bool {
	if r.RecordsShape(v, func() shape { return shape{"type": "string", "pattern": ":"} }) {
		return false
	}
	r.Uses(3, "a backend written as HOST:PORT or a URL")
	r.CheckForeign(v, false)
	text := v.Node.Value
	if _, socket := syntax.SocketPath(text); socket || foreignSocket.MatchString(text) {
		b.host.Take(v, r.backendHost)
		return b.host.IsSet()
	}
	scheme, rest, isURL := strings.Cut(text, "://")
	scheme = strings.ToLower(scheme)
	a, ok := syntax.SplitAddress(text)
	kind, name, _ := strings.Cut(text, ":")
	if kind == "" && strings.Trim(name, "0123456789") == "" {
		r.Uses(5, "a backend written as :PORT")
		a, ok = syntax.SplitAddress("localhost" + text)
	}
	discovered := discoveryAdvice(kind, name)
	switch {
	case strings.Contains(text, "@"): // do not print a password
		r.Errorf(v, "a backend address cannot contain credentials: set an Authorization header with request_headers")
	case isURL && scheme != "http" && scheme != "https":
		r.Errorf(v, "%s has an unsupported scheme: use %s, with http:// or https:// if needed",
			quote(text), quote(rest))
	case !ok && discovered != "":
		r.Errorf(v, "%s is not a backend address: use %s", quote(text), discovered)
	case !ok || !isURL && a.Port == "":
		r.Errorf(v, `%s is not a backend address: `+
			`expected HOST:PORT with a port from 1 to 65535, such as 10.0.0.1:8000 or "[::1]:8000"`,
			quote(text))
	case a.Path != "" || strings.ContainsAny(text, "?#"):
		r.Errorf(v, "%s has a path or query: remove it, and use rewrite to change the forwarded path", quote(text))
	case !isURL && strings.Count(text, ":") > 1 && text[0] != '[':
		r.Errorf(v, `%s is ambiguous: enclose an IPv6 address in brackets, such as "[::1]:8000"`, quote(text))
	default:
		host, err := r.ParseTarget(a.Host, syntax.Address.Backend)
		if err != nil {
			r.Errorf(v, "%s", err)
			return false
		}
		port, _ := strconv.Atoi(cmp.Or(a.Port, "80")) // validated by SplitAddress
		b.host, b.port = syntax.OptionAt(host, b.at), syntax.OptionAt(uint32(port), b.at)
		if isURL {
			b.ssl = syntax.OptionAt(scheme == "https", b.at)
		}
		return true
	}
	return false
}

// checkSource rejects keys that do not apply to the backend's kind.
func (r backendDecoder) checkSource(b *backend) bool {
	s, before := b.source, r.ErrorCount()
	if s == nil {
		return true
	}
	kind := ""
	for _, k := range []struct {
		name string
		at   place
	}{{"srv", s.srv.At}, {"consul", s.consul.At}, {"kubernetes", s.kubernetes.At}, {"service", s.service.At}, {"host", b.host.At}} {
		switch {
		case !k.at.IsSet():
		case kind == "":
			kind = k.name
		default:
			r.Errorf(k.at, "cannot be combined with %s: remove one of them, or define two backends", kind)
		}
	}
	if s.tags.IsSet() && !s.consul.IsSet() {
		r.Errorf(s.tags.At, "applies only to consul: remove it")
	} else if s.warning.IsSet() && !s.consul.IsSet() {
		r.Errorf(s.warning.At, "applies only to consul: remove it")
	} else if b.port.IsSet() && kind != "kubernetes" {
		r.Errorf(b.port.At, "cannot be combined with %s, which supplies the ports: remove it", kind)
	}
	return r.ErrorCount() == before
}

// store copies the service discovery settings to the backend resource. port is the backend's port number, or 0
// if unset.
func (s *backendSource) store(to *resourcev1.Backend, port uint32) {
	to.Srv, to.Service = s.srv.Value, s.service.Value
	if s.consul.IsSet() {
		to.Consul = &resourcev1.ConsulService{Name: s.consul.Value, Tags: s.tags.Value, Warning: s.warning.Value}
	}
	if s.kubernetes.IsSet() {
		namespace, name, _ := strings.Cut(s.kubernetes.Value, "/")
		to.Kubernetes = &resourcev1.KubernetesService{Namespace: namespace, Name: name, Port: s.portName.Value}
		if port != 0 {
			to.Kubernetes.Port = strconv.Itoa(int(port))
		}
	}
}

// tlsSettings is a route's tls section, which configures TLS to its backends.
type tlsSettings struct {
	caFile, certFile, keyFile, serverName option[string]
	insecure, renegotiation               option[bool]
	altNames                              option[[]string]
}

type backendTLSDecoder struct{ *fileReader }

var tlsSection = section[backendTLSDecoder, tlsSettings]{
	Form: "a mapping such as {ca_file: ./ca.pem}",
	Keys: []key[backendTLSDecoder, tlsSettings]{
		{Name: "ca_file", Form: "file name",
			Doc:  "the PEM CA bundle used to verify the backend; the default is the node's system roots",
			Read: func(r backendTLSDecoder, v value, s *tlsSettings) { s.caFile.Take(v, r.FileName) }},
		{Name: "cert_file", Form: "file name", Doc: "the PEM client certificate to present to the backend",
			Read: func(r backendTLSDecoder, v value, s *tlsSettings) { s.certFile.Take(v, r.FileName) }},
		{Name: "key_file", Form: "file name", Doc: "the client certificate's unencrypted PEM private key",
			Read: func(r backendTLSDecoder, v value, s *tlsSettings) { s.keyFile.Take(v, r.FileName) }},
		{Name: "server_name", Form: "host name",
			Doc:  "the name used for SNI and certificate verification; the default is the `Host` sent to the backend",
			Read: func(r backendTLSDecoder, v value, s *tlsSettings) { s.serverName.Take(v, r.serverName) }},
		{Name: "subject_alt_names", Since: 4, Form: "list of hosts and URIs",
			Doc:  "the certificate must have one of these names; `server_name` is then used only for SNI",
			Read: func(r backendTLSDecoder, v value, s *tlsSettings) { s.altNames.Take(v, r.altNames) }},
		{Name: "insecure_skip_verify", Form: "true or false", Default: "false",
			Doc:  "disables verification of the backend's certificate",
			Read: func(r backendTLSDecoder, v value, s *tlsSettings) { s.insecure.Take(v, r.Bool) }},
		{Name: "renegotiation", Since: 3, Form: "true or false",
			Doc:  "allows the backend to renegotiate a TLS 1.2 connection; by default only if `cert_file` is set",
			Read: func(r backendTLSDecoder, v value, s *tlsSettings) { s.renegotiation.Take(v, r.Bool) }},
	},
}

// serverName reads a host name. An empty string leaves it unset.
func (r backendTLSDecoder) serverName(v value) (string, bool) {
	if v.Node.Value == "" && v.Node.Tag == syntax.StringTag {
		return "", false
	}
	return r.Host(v, syntax.Address.HostOnly)
}

// maxAltNames limits tls.subject_alt_names, which each handshake compares.
const maxAltNames = 100

// altNames reads host names, IP addresses and URIs, and sorts them.
func (r backendTLSDecoder) altNames(v value) (names []string, ok bool) {
	const form = "a host name, or a URI such as spiffe://example.com/api"
	before := r.ErrorCount()
	r.List(v, "a list such as [api.example.com]", func(item value) {
		name, ok := r.Text(item, form)
		if !ok {
			return
		}
		if u, err := url.Parse(name); err == nil && u.Scheme != "" && !strings.Contains(name, " ") &&
			(u.Host != "" || u.Path != "" || u.Scheme == "urn") {
			names = append(names, u.String())
		} else if _, err := netip.ParseAddr(name); err != nil && strings.ContainsAny(name, ":/") {
			r.WrongValue(item, "expected "+form)
		} else if name, ok = r.HostPattern(item); ok {
			names = append(names, name)
		}
	})
	if len(names) > maxAltNames {
		r.Errorf(v, "too many names (limit %d)", maxAltNames)
	} else if len(names) == 0 && r.ErrorCount() == before && !r.Recording() {
		r.Errorf(v, "empty list: add a name, or remove the key")
	}
	slices.Sort(names)
	return slices.Compact(names), r.ErrorCount() == before
}

func (r backendTLSDecoder) decode(v value) (*resourcev1.BackendTls, bool) {
	before := r.ErrorCount()
	var s tlsSettings
	if !tlsSection.Read(r, v, &s) {
		return nil, false
	}
	out := &resourcev1.BackendTls{ServerName: s.serverName.Value, InsecureSkipVerify: s.insecure.Value}
	if s.renegotiation.IsSet() && s.renegotiation.Value != s.certFile.IsSet() { // an explicit default must not change the digest
		out.Renegotiation = new(s.renegotiation.Value)
	}
	if out.SubjectAltNames = s.altNames.Value; s.altNames.IsSet() && s.insecure.Value {
		r.Errorf(s.altNames.At, "cannot be combined with insecure_skip_verify: remove one of them")
	}
	if s.caFile.IsSet() {
		out.CaPem = r.caBundle(s.caFile)
		if s.insecure.Value {
			r.Warnf(s.caFile.At, "has no effect: insecure_skip_verify is true")
		}
	}
	if s.certFile.IsSet() != s.keyFile.IsSet() {
		r.Errorf(v, "a client certificate requires a private key: set both cert_file and key_file, or neither")
	}
	if s.certFile.IsSet() || s.keyFile.IsSet() {
		pair := r.keyPair(s.certFile, s.keyFile)
		out.ChainPem, out.KeyPem = pair.chain, pair.key
	}
	return out, r.ErrorCount() == before
}
