package node

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
)

// describeCertificate responds with the headers that describe the client's certificate.
func describeCertificate(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "max-age=3600")
	fmt.Fprint(w, r.Header.Values("X-Client-Subject"), r.Header.Values("X-Issuer"), r.Header.Values("X-Verify"),
		r.Header.Values("X-Staff"))
}

func TestClientCertificateHeaders(t *testing.T) {
	s := newClientAuthSite(t)
	s.backend = startBackend(t, describeCertificate)
	const headers = "issuer_header: X-Issuer, verify_header: X-Verify, certificate_header: X-Staff"
	s.apply(2, `
server:
  http3: true
  listeners: [{name: plain, port: 8081, default: true}]
  reverse_proxy: [{BACKEND}, {hosts: [a.partners.example], BACKEND, cache: true}]
ssl:
  enabled: true
  cert_file: cert
  key_file: key
  client_auth:
    - {hosts: [optional.example], mode: request, ca_file: partners, `+headers+`}
    - {hosts: ["*.partners.example"], mode: unverified, `+headers+`}
`)
	escaped := func(p certtest.Pair) string {
		return "[" + strings.ReplaceAll(url.QueryEscape(string(p.ChainPEM)), "+", "%20") + "]"
	}
	for _, c := range []struct {
		host string
		with *certtest.Pair
		want string
	}{
		{"optional.example", &s.partner, "[CN=test certificate] [CN=test authority] [SUCCESS] " + escaped(s.partner)},
		{"optional.example", nil, "[] [] [NONE] []"},
		{"a.partners.example", &s.staff, "[] [] [FAILED] " + escaped(s.staff)},
		{"a.partners.example", &s.partner, "[] [] [FAILED] " + escaped(s.partner)}, // not from the cache
		{"b.partners.example", nil, "[] [] [NONE] []"},
		{"www.example", &s.partner, "[] [] [] []"},
	} {
		for _, protocol := range []string{"http/1.1", "h2", "h3"} {
			sessions := tls.NewLRUClientSessionCache(1)
			for _, with := range []*certtest.Pair{c.with, nil} { // the second connection resumes the session
				config := s.config(c.host, with)
				config.ClientSessionCache = sessions
				if got := s.get(s.client(protocol, config), "default", c.host); got != c.want {
					t.Errorf("%s, %s, sent a certificate: %t: got %q, want %q", protocol, c.host, with != nil, got, c.want)
				}
			}
		}
	}

	head := "GET / HTTP/1.1\r\nHost: optional.example\r\nX-Verify: SUCCESS\r\nX-Issuer: CN=root\r\nConnection: close\r\n\r\n"
	if got := nodetest.Exchange(t, addressOf(s.Node, "plain"), head); !strings.HasSuffix(got, "[] [] [] []") {
		t.Errorf("without TLS: got\n%s\nwant no headers", got)
	}
}

func TestVerifyDepth(t *testing.T) {
	s := newClientAuthSite(t)
	first := s.ca.Intermediate(t, "first")
	second := first.Intermediate(t, "second")
	pairs := []certtest.Pair{s.partner, first.Issue(t), second.Issue(t)} // by depth
	s.files["second"] = second.PEM
	for i, c := range []struct{ settings, want string }{
		{"ca_file: partners", "+++"},
		{"ca_file: partners, verify_depth: 1", "++-"},
		{"ca_file: partners, verify_depth: 0", "+--"},
		{"ca_file: second, verify_depth: 0", "--+"},
	} {
		s.apply(uint64(i+2), "server: {reverse_proxy: [{respond: {body: +}}]}\n"+
			"ssl: {enabled: true, cert_file: cert, key_file: key, client_auth: {mode: require, "+c.settings+"}}")
		got := ""
		for _, pair := range pairs {
			got += strings.Replace(s.get(client(t, s.config("www.example", &pair)), "default", "www.example"), "failed", "-", 1)
		}
		if got != c.want {
			t.Errorf("%s: accepted %s, want %s", c.settings, got, c.want)
		}
	}
}

func TestListenerWithoutServerNameCheck(t *testing.T) {
	s, _ := newScopedSite(t)
	s.files["ca"] = s.ca.PEM
	s.apply(2, `
server:
  listeners: [{name: other, port: 8444, ssl: true, default: true, check_server_name: false}]
  reverse_proxy: [{respond: {body: ok}}]
ssl:
  enabled: true
  certificates:
    - {cert_file: shared, key_file: shared, hosts: [www.org]}
    - {cert_file: bank, key_file: bank, hosts: [bank.com]}
  client_auth: [{hosts: [staff.org], mode: require, ca_file: ca}]
`)
	for _, c := range []struct{ listener, host, want string }{
		{"default", "bank.com", "421"}, {"other", "bank.com", "ok"}, {"other", "staff.org", "421"},
	} {
		if got := s.get(client(t, s.config("www.org", nil)), c.listener, c.host); got != c.want {
			t.Errorf("%s on %s: got %q, want %q", c.host, c.listener, got, c.want)
		}
	}
}
