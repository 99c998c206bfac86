package config

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestListeners(t *testing.T) {
	a := newAuthority(t)
	files := make(map[string][]byte)
	files["a.pem"], files["a.key"] = a.pair(today.AddDate(1, 0, 0))
	r := mustParse(t, `server:
  host: 10.0.0.1
  port: 443
  http_port: 80
  https_port: 8443
  trusted_proxies: [10.0.0.0/8]
  proxy_protocol: true
  listeners:
    - {name: internal, port: 8081}
    - {name: second, host: 10.0.0.2, port: 443, ssl: true, proxy_protocol: true, default: true, http3: false}
  reverse_proxy:
    - {host: a, port: 1}
    - {host: b, port: 1, listeners: internal}
    - {path: /x, host: b, port: 1, listeners: [second, main, http]}
ssl: {enabled: true, cert_file: a.pem, key_file: a.key}
`, files)
	for name, want := range map[string]*resourcev1.Listener{
		"http":     {Host: "10.0.0.1", Port: 80, ProxyProtocol: true, HttpsRedirect: true, HttpsPort: 8443},
		"internal": {Port: 8081, Additional: &resourcev1.AdditionalListener{}},
		"second": {Host: "10.0.0.2", Port: 443, ProxyProtocol: true, Certificate: model.CertificateName,
			Additional: &resourcev1.AdditionalListener{Default: true}},
	} {
		if got := r.FurtherListeners[name]; !proto.Equal(got, want) {
			t.Errorf("%s: %v, want %v", name, got, want)
		}
	}
	if len(r.Listeners()) != 4 {
		t.Errorf("listeners: %v", r.Listeners())
	}
	for name, want := range map[string][]string{
		"/": nil, "/ [on internal]": {"internal"}, "/x [on main,http,second]": {"default", "http", "second"},
	} {
		if got := r.Routes[name]; got == nil ||
			!proto.Equal(&resourcev1.Route{Listeners: got.Listeners}, &resourcev1.Route{Listeners: want}) {
			t.Errorf("%s: %v, want listeners %q", name, got, want)
		}
	}
}

// A certificate may be used only by an additional listener.
func TestTLSOnAdditionalListenerOnly(t *testing.T) {
	files := make(map[string][]byte)
	files["a.pem"], files["a.key"] = newAuthority(t).pair(today.AddDate(1, 0, 0))
	r := mustParse(t, `server: {listeners: [{name: x, port: 1, ssl: true}], reverse_proxy: [{}]}
ssl: {cert_file: a.pem, key_file: a.key}
`, files)
	if r.Listener.Certificate != "" || r.FurtherListeners["x"].Certificate != model.CertificateName ||
		r.Certificates[model.CertificateName] == nil {
		t.Errorf("%v, %v, %v", r.Listener, r.FurtherListeners, r.Certificates)
	}
}

func TestHTTP3(t *testing.T) {
	files := make(map[string][]byte)
	files["a.pem"], files["a.key"] = newAuthority(t).pair(today.AddDate(1, 0, 0))
	const ssl = "ssl: {enabled: true, cert_file: a.pem, key_file: a.key}\n"
	r := mustParse(t, `server:
  port: 8443
  https_port: 443
  http3: true
  listeners: [{name: x, port: 1, ssl: true, http3: true}, {name: y, port: 2, ssl: true}]
  reverse_proxy: [{}]
`+ssl, files)
	if l := r.Listener; !l.Http3 || l.Http3Port != 443 {
		t.Errorf("the main listener: %v", l)
	}
	if x, y := r.FurtherListeners["x"], r.FurtherListeners["y"]; !x.Http3 || x.Http3Port != 0 || y.Http3 {
		t.Errorf("%v, %v", x, y)
	}
	const withProxy = "server:\n  trusted_proxies: [10.0.0.1]\n  proxy_protocol: true\n  http3: true\n  reverse_proxy: [{}]\n"
	wantProblems(t, withProxy+ssl, files, "4: server.http3: HTTP/3 does not support the PROXY protocol, "+
		"so nodes would see the load balancer as the client: remove http3 or proxy_protocol")
}

func TestInvalidListeners(t *testing.T) {
	const route = "  reverse_proxy: [{}]\n"
	for _, c := range []struct{ server, want string }{
		{"  http_port: 81\n" + route, "2: server.http_port: redirects to HTTPS, but TLS is disabled: enable it with ssl: " +
			"{enabled: true}, or use server.port for plain HTTP"},
		{"  https_port: 80\n" + route, "2: server.https_port: warning: has no effect: it applies only to http_port, https.redirect and HTTP/3"},
		{"  http3: true\n" + route,
			"2: server.http3: HTTP/3 requires TLS on this listener: enable it with ssl: {enabled: true}, or remove http3"},
		{"  listeners: [{name: x, port: 8000}]\n" + route,
			"2: server.listeners[0].port: the listener main also uses port 8000, the default of server.port: use a different port"},
		{"  listeners: [{name: x, port: 1}, {name: y, port: 1, host: 10.0.0.1}]\n" + route,
			"2: server.listeners[1].port: the listener x also uses port 1 on line 2: use a different port"},
		{"  listeners: [{name: x, port: 1, host: 10.0.0.2}, {name: y, port: 1, host: 10.0.0.1}]\n" + route, ""},
		{"  listeners: [{name: x, port: 1, host: '::1'}, {name: y, port: 1, host: 0.0.0.0}]\n" + route, ""},
		{"  listeners: [{name: x, port: 1}, {name: x, port: 2}]\n" + route,
			`2: server.listeners[1].name: duplicate listener name "x": use a different name`},
		{"  listeners: [{port: 1}]\n" + route, "2: server.listeners[0]: missing listener name: add one, such as name: internal"},
		{"  listeners: [{name: x}]\n" + route, "2: server.listeners[0]: missing listener port: add one, such as port: 8081"},
		{"  listeners: [{name: main, port: 1}]\n" + route,
			`2: server.listeners[0].name: "main" is reserved for the listener on server.port: use a different name`},
		{"  listeners: [{name: 'a=b', port: 1}]\n" + route,
			`2: server.listeners[0].name: "a=b" is not a valid name: use up to 64 letters, digits, dots, underscores and hyphens`},
		{"  listeners: [{name: x, port: 1, ssl: true}]\n" + route,
			"2: server.listeners[0].ssl: TLS requires a certificate: set cert_file and key_file in the ssl section"},
		{"  listeners: [{name: x, port: 1, proxy_protocol: true}]\n" + route,
			"2: server.listeners[0].proxy_protocol: requires trusted_proxies: list the addresses of the proxies that send the header"},
		{"  listeners: [{name: x, port: 1, http3: true}]\n" + route,
			"2: server.listeners[0].http3: HTTP/3 requires TLS on this listener: set ssl: true, or remove http3"},
		{"  reverse_proxy: [{listeners: [http]}]\n",
			`2: server.reverse_proxy[0].listeners: unknown listener "http": set server.http_port, or use another name`},
		{"  reverse_proxy: [{listeners: [intrnal]}]\n  listeners: [{name: internal, port: 1}]\n",
			`2: server.reverse_proxy[0].listeners: unknown listener "intrnal": did you mean internal?`},
		{"  reverse_proxy: [{listeners: []}]\n", "2: server.reverse_proxy[0].listeners: empty list: add a listener, or remove the key"},
		{"  reverse_proxy: [{}, {listeners: [main]}]\n",
			"2: server.reverse_proxy[1].listeners: the listener main already serves the route on line 2 by default, " +
				"and both match the same requests: set listeners on that route too"},
		{"  reverse_proxy: [{listeners: [x]}, {listeners: [x, main]}]\n  listeners: [{name: x, port: 1}]\n",
			"2: server.reverse_proxy[1].listeners: the listener x already has a route for / on line 2: " +
				"use the same listeners in both routes, or remove the overlap"},
	} {
		var want []string
		if c.want != "" {
			want = append(want, c.want)
		}
		wantProblems(t, "server:\n"+c.server, nil, want...)
	}
}

func TestTLSSettings(t *testing.T) {
	files := sslFiles(t)
	l := mustParse(t, sslDocument+
		"  min_version: 1.3\n  hsts: 365d\n  client_auth: {mode: require, ca_file: ./ca.pem, subject_header: X-Who}\n", files).Listener
	auth := l.GetClientAuth()
	if l.GetMinVersion() != "1.3" || l.GetHsts().GetSeconds() != 365*24*3600 || string(auth.GetCaPem()) != string(files["./ca.pem"]) ||
		auth.GetMode() != resourcev1.ClientAuthMode_CLIENT_AUTH_MODE_REQUIRE || auth.GetSubjectHeader() != "X-Who" {
		t.Errorf("%v", l)
	}
	plain := mustParse(t, sslDocument, files)
	for _, defaults := range []string{"min_version: \"1.2\"", "hsts: 0s", "certificates: []"} {
		if changes := diff.Resources(plain, mustParse(t, sslDocument+"  "+defaults+"\n", files)); len(changes) > 0 {
			t.Errorf("%s is a change: %v", defaults, changes)
		}
	}
}

// A backend that trusts the header must not receive it from clients while client certificates are temporarily
// disabled.
func TestSubjectHeaderIsReservedWithoutClientCertificates(t *testing.T) {
	files := sslFiles(t)
	off := strings.Replace(sslDocument, "enabled: true", "enabled: false", 1)
	for _, document := range []string{
		sslDocument + "  client_auth: {mode: off}\n", sslDocument + "  client_auth: {mode: false, ca_file: ./ca.pem}\n",
		off + "  client_auth: {mode: require, ca_file: ./ca.pem}\n",
	} {
		auth := mustParse(t, document, files).Listener.GetClientAuth()
		if auth.GetSubjectHeader() != "X-Client-Subject" || auth.GetMode() != 0 || auth.GetCaPem() != nil {
			t.Errorf("%s\n%v", document, auth)
		}
	}
}

func TestTLSSettingProblems(t *testing.T) {
	files := sslFiles(t)
	for settings, want := range map[string]string{
		"min_version: TLSv1.2":             `min_version: "TLSv1.2" is not valid here: expected 1.2 or 1.3`,
		"min_version: 1.1":                 `min_version: "1.1" is not valid here: did you mean 1.2?`,
		"hsts: 1":                          `hsts: 1 has no unit: use "1s" for seconds (valid units are ms, s, m and h)`,
		"client_auth: {mode: require}":     "client_auth.mode: requires a CA to verify client certificates: set ca_file",
		"client_auth: {ca_file: ./ca.pem}": "client_auth.ca_file: warning: has no effect: set mode: request or require",
		"client_auth: {mode: request, ca_file: ./ca.pem, subject_header: X_Forwarded-For}": `client_auth.subject_header: ` +
			`"X_Forwarded-For" is a reserved header: use a name such as X-Client-Subject`,
		"client_auth: {mode: request, ca_file: ./ca.pem, subject_header: a b}": `client_auth.subject_header: ` +
			`"a b" is not a header name: use only letters, digits and hyphens`,
	} {
		wantProblems(t, sslDocument+"  "+settings+"\n", files, "6: ssl."+want)
	}
}

func TestTLSOffloaded(t *testing.T) {
	const text = "server: {listeners: [{name: a, port: 443, default: true, tls_offloaded: true%s}], " +
		"reverse_proxy: [{port: 3000}]}"
	r, problems := Parse(fmt.Appendf(nil, text, ""), nil)
	if len(problems) > 0 {
		t.Fatalf("problems = %v, want none", problems)
	}
	if l := r.FurtherListeners["a"]; !l.GetAdditional().GetTlsOffloaded() {
		t.Errorf("listener = %v, want tls_offloaded", l)
	}

	_, problems = Parse(fmt.Appendf(nil, text, ", ssl: true"), nil)
	if got := fmt.Sprint(problems); !strings.Contains(got, "tls_offloaded: applies only to a plain HTTP listener") {
		t.Errorf("with ssl, the problems are %s", got)
	}
}
