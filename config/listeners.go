package config

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// maxListeners limits server.listeners. Every node opens a port per listener.
	maxListeners = 100
	// maxListenerNameBytes is the maximum length of a listener name, in bytes.
	maxListenerNameBytes = 64
)

// listenerSettings is an item of server.listeners as written.
type listenerSettings struct {
	at              place
	name            option[string]
	host            option[string]
	port            option[uint32]
	ssl             option[bool]
	tlsOffloaded    option[bool]
	proxyProtocol   option[bool]
	isDefault       option[bool]
	checkServerName option[bool]
	http3           option[bool]
}

type listenerDecoder struct{ *syntax.Reader }

var listenersSection = section[listenerDecoder, listenerSettings]{
	Form:   "a mapping such as {name: internal, port: 8081}",
	Advise: syntax.AddressAdvice,
	Keys: []key[listenerDecoder, listenerSettings]{
		{Name: "name", Form: "text", Doc: "identifies the listener in a route's `listeners`, in commands and in logs",
			Read: func(r listenerDecoder, v value, l *listenerSettings) { l.name.Take(v, r.newListenerName) }},
		{Name: "host", Form: "host name or IP address",
			Doc:  "the address that every node listens on, unless overridden by `--listen`; the default is all addresses",
			Read: func(r listenerDecoder, v value, l *listenerSettings) { l.host.Take(v, r.listenHost) }},
		{Name: "port", Form: "number, 1 to 65535", Doc: "",
			Read: func(r listenerDecoder, v value, l *listenerSettings) { l.port.Take(v, r.Port) }},
		{Name: "ssl", Form: "true or false", Default: "false",
			Doc:  "enables TLS with the certificates in the `ssl` section, even if `ssl.enabled` is false",
			Read: func(r listenerDecoder, v value, l *listenerSettings) { l.ssl.Take(v, r.Bool) }},
		{Name: "tls_offloaded", Since: 5, Form: "true or false", Default: "false",
			Doc:  "a load balancer has [terminated TLS](#tls_offloaded), so requests count as HTTPS",
			Read: func(r listenerDecoder, v value, l *listenerSettings) { l.tlsOffloaded.Take(v, r.Bool) }},
		{Name: "proxy_protocol", Form: "true or false", Default: "false", Doc: "see `server.proxy_protocol`",
			Read: func(r listenerDecoder, v value, l *listenerSettings) { l.proxyProtocol.Take(v, r.Bool) }},
		{Name: "default", Form: "true or false", Default: "false",
			Doc:  "also serves routes that do not set `listeners`",
			Read: func(r listenerDecoder, v value, l *listenerSettings) { l.isDefault.Take(v, r.Bool) }},
		{Name: "check_server_name", Since: 5, Form: "true or false", Default: "true",
			Doc:  "responds with 421 if the host and the TLS server name select different entries of `ssl.certificates`",
			Read: func(r listenerDecoder, v value, l *listenerSettings) { l.checkServerName.Take(v, r.Bool) }},
		{Name: "http3", Form: "true or false", Default: "false", Doc: "see `server.http3`",
			Read: func(r listenerDecoder, v value, l *listenerSettings) { l.http3.Take(v, r.Bool) }},
	},
}

// checkHTTP3 rejects HTTP/3 on a listener that cannot support it.
func (r listenerDecoder) checkHTTP3(on, proxyProtocol option[bool], tls bool, enable string) {
	switch {
	case !on.Value:
	case !tls:
		r.Errorf(on.At, "HTTP/3 requires TLS on this listener: %s, or remove http3", enable)
	case proxyProtocol.Value:
		r.Errorf(on.At, "HTTP/3 does not support the PROXY protocol, so nodes would see the load balancer as the client: "+
			"remove http3 or proxy_protocol")
	}
}

func (r listenerDecoder) decode(v value) ([]listenerSettings, bool) {
	var all []listenerSettings
	ok := r.List(v, "a list such as [{name: internal, port: 8081}]", func(item value) {
		l := listenerSettings{at: item.Where()}
		if syntax.IsNull(item.Node) {
			r.WrongValue(item, "expected "+listenersSection.Form)
			return
		}
		if !listenersSection.Read(r, item, &l) {
			return
		}
		if !item.Has("name") {
			r.Errorf(item, "missing listener name: add one, such as name: internal")
		}
		if !item.Has("port") {
			r.Errorf(item, "missing listener port: add one, such as port: 8081")
		}
		if all = append(all, l); len(all) == maxListeners+1 {
			r.Errorf(item, "too many listeners (limit %d)", maxListeners)
		}
	})
	return all, ok
}

// newListenerName reads the name of an additional listener.
func (r listenerDecoder) newListenerName(v value) (string, bool) {
	name, ok := r.listenerName(v)
	if ok && (name == model.ListenerName || name == model.PlainListenerName) {
		r.Errorf(v, "%s is reserved for the listener on %s: use a different name", quote(v.Node.Value),
			map[string]string{model.ListenerName: "server.port", model.PlainListenerName: "server.http_port"}[name])
		return "", false
	}
	return name, ok
}

// listenerName reads a listener name and returns the corresponding resource name.
func (r listenerDecoder) listenerName(v value) (string, bool) {
	name, ok := r.Text(v, "a name such as internal")
	if !ok {
		return "", false
	}
	odd := func(c rune) bool { return !model.IsUnreserved(byte(c)) || c >= 0x80 || c == '~' }
	if name == "" || len(name) > maxListenerNameBytes || strings.ContainsFunc(name, odd) {
		r.Errorf(v, "%s is not a valid name: use up to %d letters, digits, dots, underscores and hyphens",
			quote(name), maxListenerNameBytes)
		return "", false
	}
	if name == model.MainListener {
		return model.ListenerName, true
	}
	return name, true
}

// routeListeners reads a route's listeners and sorts them, since their order is insignificant.
func (r matchDecoder) routeListeners(v value) ([]string, bool) {
	before := r.ErrorCount()
	var names []string
	r.List(r.Words(v), "a list such as [internal]", func(item value) {
		name, ok := listenerDecoder(r).listenerName(item)
		switch {
		case !ok:
		case slices.Contains(names, name):
			r.Warnf(item, "%s is listed twice", quote(item.Node.Value))
		default:
			names = append(names, name)
		}
	})
	if len(names) == 0 && r.ErrorCount() == before {
		r.Errorf(v, "empty list: add a listener, or remove the key")
	}
	slices.Sort(names)
	return names, r.ErrorCount() == before
}

// addListeners adds the additional listeners to out, which already contains the main listener. certificate
// reports whether the config has a certificate.
func (r listenerDecoder) addListeners(s *serverSettings, out *model.Resources, certificate bool) {
	ports := listenerPorts{r: r.Reader}
	ports.add(model.MainListener, s.port, out.Listener)
	further := make(map[string]*resourcev1.Listener)
	if s.httpPort.IsSet() {
		plain := &resourcev1.Listener{
			Host: out.Listener.Host, Port: s.httpPort.Value, ProxyProtocol: out.Listener.ProxyProtocol, HttpsRedirect: true,
			HttpsPort: s.httpsPort.Value,
		}
		if out.Listener.Certificate == "" {
			r.Errorf(s.httpPort.At, "redirects to HTTPS, but TLS is disabled: enable it with ssl: {enabled: "+
				"true}, or use server.port for plain HTTP")
		}
		ports.add(model.PlainListenerName, s.httpPort, plain)
		further[model.PlainListenerName] = plain
	} else if s.httpsPort.IsSet() && !s.http3.Value && out.Listener.HttpsPort == 0 {
		r.Warnf(s.httpsPort.At, "has no effect: it applies only to http_port, https.redirect and HTTP/3")
	}
	for _, l := range s.listeners.Value {
		resource := &resourcev1.Listener{
			Host: l.host.Value, Port: l.port.Value, ProxyProtocol: l.proxyProtocol.Value, Http3: l.http3.Value,
			Additional: &resourcev1.AdditionalListener{Default: l.isDefault.Value, TlsOffloaded: l.tlsOffloaded.Value},
		}
		resource.Additional.NoServerNameCheck = !l.checkServerName.Or(true)
		if l.ssl.Value {
			if resource.Certificate = model.CertificateName; !certificate {
				r.Errorf(l.ssl.At, "TLS requires a certificate: set cert_file and key_file in the ssl section")
			}
		}
		if l.ssl.Value && l.tlsOffloaded.Value {
			r.Errorf(l.tlsOffloaded.At, "applies only to a plain HTTP listener: remove it or ssl")
		}
		if l.port.Value == 443 && !l.ssl.IsSet() && !l.tlsOffloaded.Value {
			r.Warnf(l.port.At, "port 443 serves plain HTTP: set ssl: true, or ssl: false if that is intended")
		}
		r.checkHTTP3(l.http3, l.proxyProtocol, l.ssl.Value, "set ssl: true")
		if l.proxyProtocol.Value && len(s.trustedProxies.Value) == 0 {
			r.Errorf(l.proxyProtocol.At, "requires trusted_proxies: list the addresses of the proxies that send the header")
		}
		ports.add(l.name.Value, l.port, resource)
		if further[l.name.Value] != nil && l.name.IsSet() {
			r.Errorf(l.name.At, "duplicate listener name %s: use a different name", quote(l.name.Value))
		}
		further[l.name.Value] = resource
	}
	r.addTCPListeners(s, &ports, further, certificate)
	if len(further) > 0 {
		out.FurtherListeners = further
	}
}

// listenerPorts detects address conflicts between listeners.
type listenerPorts struct {
	r    *syntax.Reader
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
			if other.at.IsSet() {
				where = " on " + p.r.LineOf(other.at)
			}
			p.r.Errorf(port.At, "the listener %s also uses port %d%s: use a different port", other.name, l.Port, where)
			return
		}
	}
	p.used = append(p.used, usedPort{name, port.At, l})
}

// overlap reports whether two listen hosts are known to share an address. An empty host means all addresses.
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
		return false // at least one is a host name
	}
	return first.Is4() && second.Is4() && (first.IsUnspecified() || second.IsUnspecified())
}

// checkListeners rejects routes that reference unknown listeners or duplicate another route on a listener.
func (s *routeSet) checkListeners(all map[string]*resourcev1.Listener) {
	for _, g := range s.groups {
		for _, name := range g.first.listeners.Value {
			l := all[name]
			if l == nil {
				s.r.Errorf(g.first.listeners.At, "unknown listener %s%s", quote(name), listenerAdvice(name, all))
				continue
			}
			if name == model.ListenerName || l.GetHttpsRedirect() || l.GetAdditional().GetDefault() {
				s.rejectDuplicate(g, name)
			}
		}
	}
}

// rejectDuplicate rejects g if a route with no listeners setting matches the same requests.
func (s *routeSet) rejectDuplicate(g *routeGroup, listener string) {
	rule := g.first.rule()
	for _, host := range g.first.claimedHosts() {
		if other := s.claimant(claim{rule, site{host: host}}); other != nil {
			s.r.Errorf(g.first.listeners.At, "the listener %s already serves the route on %s by default, "+
				"and both match the same requests: set listeners on that route too",
				model.ListenerDisplayName(listener), s.r.LineOf(other.first.at))
			return
		}
	}
}

func listenerAdvice(name string, all map[string]*resourcev1.Listener) string {
	if name == model.PlainListenerName {
		return ": set server.http_port, or use another name"
	}
	var names []string
	for _, one := range slices.Sorted(maps.Keys(all)) {
		names = append(names, model.ListenerDisplayName(one))
	}
	if near := visible.Nearest(name, names); near != "" {
		return fmt.Sprintf(": did you mean %s?", near)
	}
	return fmt.Sprintf(": use %s, or add it to server.listeners", visible.OneOf(names))
}

func (r listenerDecoder) listenHost(v value) (string, bool) {
	if v.Node.Value == "*" {
		r.Errorf(v, `"*" is not an address: omit host to listen on all addresses, or use 0.0.0.0 for all IPv4 addresses`)
		return "", false
	}
	return r.Host(v, syntax.Address.HostAndPort)
}

// clientIPHeader reads a header name, and returns it in lower case.
func (r listenerDecoder) clientIPHeader(v value) (string, bool) {
	name, ok := r.Token(v, "a header name such as CF-Connecting-IP, or off")
	if ok && strings.EqualFold(name, "forwarded") {
		r.Errorf(v, "Forwarded is not a list of addresses: remove client_ip_header to read it")
		return "", false
	}
	return strings.ToLower(name), ok
}

// sslSettings is the ssl section as written.
type sslSettings struct {
	enabled           option[bool]
	certFile, keyFile option[string]
	certificates      []certificateFiles
	hasInvalidList    bool // errors in certificates were already reported
	minVersion        option[string]
	hsts              option[time.Duration]
	clientAuth        option[clientAuthList]
	acme              option[*resourcev1.Acme]
	hasACME           bool // true even if the section is invalid
	localCA           option[*resourcev1.LocalCa]
}

// maxHSTS is the upper bound of the HSTS max-age: twice the minimum that browser preload lists require.
const maxHSTS = 2 * 365 * 24 * time.Hour

type sslDecoder struct{ *fileReader }

var sslSection = section[sslDecoder, sslSettings]{
	Form: "a mapping with enabled, cert_file and key_file",
	Keys: []key[sslDecoder, sslSettings]{
		{Name: "enabled", Form: "true or false", Default: "false",
			Doc:  "enables TLS on `server.port` (TLS 1.2 or later, with HTTP/1.1 and HTTP/2)",
			Read: func(r sslDecoder, v value, s *sslSettings) { s.enabled.Take(v, r.Bool) }},
		{Name: "cert_file", Form: "file name",
			Doc: "the PEM certificate, followed by its intermediates; relative to the config file and uploaded with it. " +
				"This is the default certificate for clients that send no server name or an unknown one",
			Read: func(r sslDecoder, v value, s *sslSettings) { s.certFile.Take(v, r.FileName) }},
		{Name: "key_file", Form: "file name", Doc: "the certificate's unencrypted PEM private key",
			Read: func(r sslDecoder, v value, s *sslSettings) { s.keyFile.Take(v, r.FileName) }},
		{Name: "certificates", Form: "list of cert_file and key_file", Default: "[]",
			Doc: "additional certificates, selected by SNI; without `cert_file`, the default is the first one " +
				"that has neither `hosts` nor `listeners`",
			Read: func(r sslDecoder, v value, s *sslSettings) {
				before := r.ErrorCount()
				s.certificates = r.certificateList(v)
				s.hasInvalidList = r.ErrorCount() > before
			}},
		{Name: "min_version", Form: "1.2 or 1.3", Default: `"1.2"`, Doc: "the minimum TLS version",
			Read: func(r sslDecoder, v value, s *sslSettings) { s.minVersion.Take(v, r.tlsVersion) }},
		{Name: "hsts", Form: "duration, 0s to 17520h", Default: "0s",
			Doc: "the `max-age` of `Strict-Transport-Security` on TLS responses; a header set by the backend is kept; " +
				"0s omits the header",
			Read: func(r sslDecoder, v value, s *sslSettings) { s.hsts.Take(v, r.AsDuration(0, maxHSTS)) }},
		{Name: "client_auth", Form: "section, or list of sections", Doc: "client certificate authentication",
			Read: func(r sslDecoder, v value, s *sslSettings) { s.clientAuth.Take(v, r.clientAuthList) }},
		{Name: "acme", Form: "section",
			Doc: "certificates that the control node obtains and renews; see [ACME](../guides/acme.md)",
			Read: func(r sslDecoder, v value, s *sslSettings) {
				s.hasACME = true
				s.acme.Take(v, acmeDecoder(r).decode)
			}},
		{Name: "local_ca", Since: 5, Form: "true, false or section", Default: "false",
			Doc: "certificates for private names from a CA of the cluster; see the [guide](../guides/acme.md#use-https-for-private-names)",
			Read: func(r sslDecoder, v value,
				s *sslSettings) {
				s.localCA.TakeUnlessOff(r, v, nil, r.localCA)
			}},
	},
}

// tlsVersion reads 1.2 or 1.3, with or without quotes.
func (r sslDecoder) tlsVersion(v value) (string, bool) {
	if r.RecordsShape(v, func() shape { return shape{"enum": []any{"1.2", "1.3", 1.2, 1.3}} }) {
		return "", false
	}
	return r.Choice(v, []string{"1.2", "1.3"})
}

// isAutomatic reports whether the control node supplies certificates.
func (s *sslSettings) isAutomatic() bool { return s.hasACME || s.localCA.Value != nil }

// hasFiles reports whether the section names a certificate file.
func (s *sslSettings) hasFiles() bool {
	return s.certFile.IsSet() || s.keyFile.IsSet() || len(s.certificates) > 0
}

// addTLS adds the TLS settings to every listener with a certificate.
func (s *sslSettings) addTLS(out *model.Resources) {
	for _, l := range out.Listeners() {
		if l.Certificate == "" {
			continue
		}
		if s.minVersion.Value != "1.2" {
			l.MinVersion = s.minVersion.Value
		}
		if s.hsts.Value > 0 && !l.Tcp {
			l.Hsts = durationpb.New(s.hsts.Value)
		}
		out.ACME = s.acme.Value
		l.Acme = s.hasACME
		l.LocalCa = s.localCA.Value
		if out.ACME.GetReplaceFiles() {
			l.PreferAcme = out.ACME.GetHosts()
		}
		if s.isAutomatic() && !s.hasFiles() {
			l.Certificate = ""
		}
	}
}
