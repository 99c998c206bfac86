package config

import (
	"crypto/sha256"
	"io/fs"
	"slices"
	"strings"
	"testing"
)

const macKey = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W"

// acmeDocument is a document with these hosts in a route.
func acmeDocument(hosts, settings string) string {
	if hosts != "" {
		hosts = ", port: 80, hosts: [" + hosts + "]"
	}
	return "server: {reverse_proxy: [{path: /" + hosts + "}]}\nssl:\n  enabled: true\n  acme: {" + settings + "}\n"
}

func TestACMESettings(t *testing.T) {
	files := map[string][]byte{"eab.key": []byte(macKey + "\n"), "tsig.key": []byte(tsigKeygen)}
	r := mustParse(t, acmeDocument("shop.example.com", "email: ops@example.com"), nil)
	if r.ACME.GetDirectory() != LetsEncrypt || r.ACME.GetChallenge() != ChallengeHTTP || !r.Listener.GetAcme() || r.Listener.GetCertificate() != "" {
		t.Errorf("defaults: %v, listener %v", r.ACME, r.Listener)
	}
	r = mustParse(t, acmeDocument("'*.example.com'", "directory: 'https://ca.example/dir', eab: {key_id: kid-1, hmac_file: eab.key}, challenge: dns-01, dns: {rfc2136: {server: ns1, zone: example.com, secret_file: tsig.key}, resolver: 10.0.0.1}"), files)
	if r.ACME.GetDns().GetRfc2136().GetServer() != "ns1:53" || r.ACME.GetResolver() != "10.0.0.1:53" {
		t.Errorf("dns: %v", r.ACME)
	}
	for _, file := range []string{"eab.key", "tsig.key"} {
		if string(r.ControlSecrets[sha256.Sum256(files[file])]) != string(files[file]) {
			t.Errorf("%s is missing", file)
		}
	}
	if text := r.ACME.String(); strings.Contains(text, macKey) || strings.Contains(text, tsigSecret) {
		t.Errorf("nodes would get a secret: %s", text)
	}
}

func TestACMEProblems(t *testing.T) {
	const ready = "challenge: tls-alpn-01"
	for _, c := range []struct {
		hosts, settings string
		want            []string
	}{
		{"shop.example.com", ready, nil},
		{"shop.example.com", "", []string{"4: ssl.acme: warning: the authority sends requests to port 80, and no listener is without TLS: write http_port: 80 in server, or challenge: tls-alpn-01 here"}},
		{"", ready, []string{"4: ssl.acme: there is no public name that needs a certificate: write the name of the site as hosts of a route, such as [shop.example.com], or as hosts here"}},
		{"db.internal, 10.0.0.1, localhost", ready, []string{"4: ssl.acme: there is no public name that needs a certificate: write the name of the site as hosts of a route, such as [shop.example.com], or as hosts here"}},
		{"'*.example.com', shop.example.com", ready, []string{`4: ssl.acme: warning: there will be no certificate for "*.example.com": write challenge: dns-01, or each name instead of the wildcard`}},
		{"a.example.com", ready + ", hosts: ['*.example.com']", []string{`4: ssl.acme.hosts: "*.example.com" needs another way to check it: write challenge: dns-01, or each name instead of the wildcard`}},
		{"a.example.com", ready + ", hosts: [db.internal]", []string{`4: ssl.acme.hosts: "db.internal" is not a public name, and Let's Encrypt issues no certificate for it: delete it, or write the directory of a private authority`}},
		{"a.example.com", ready + ", hosts: [10.0.0.1]", []string{`4: ssl.acme.hosts[0]: "10.0.0.1" is an address: control gets certificates for host names only`}},
		{"a.example.com", ready + ", directory: 'http://ca.example/dir'", []string{"4: ssl.acme.directory: the authority must be asked over TLS: write https://ca.example/dir"}},
		{"a.example.com", ready + ", directory: 'http://127.0.0.1:14000/dir'", nil},
		{"a.example.com", ready + ", directory: staging", []string{`4: ssl.acme.directory: "staging" is not a URL: write ` + letsEncryptStaging}},
		{"a.example.com", ready + ", fallback: '" + LetsEncrypt + "'", []string{"4: ssl.acme.fallback: is the same authority as the first one: write another, or delete the line"}},
		{"a.example.com", ready + ", email: ops", []string{`4: ssl.acme.email: "ops" is not an email address: write one such as ops@example.com`}},
		{"a.example.com", ready + ", eab: {key_id: '', hmac_file: ''}", nil},
		{"a.example.com", ready + ", eab: {key_id: x}", []string{"4: ssl.acme.eab: needs both key_id and hmac_file: the authority shows them in your account there"}},
		{"a.example.com", ready + ", eab: {key_id: x, hmac_file: wrong}", []string{`4: ssl.acme.eab.hmac_file: "wrong" is not a key: write the HMAC key in base64, as the authority shows it, and nothing else`}},
		{"a.example.com", "challenge: dns-01", []string{"4: ssl.acme: dns-01 needs a way to change DNS records: write dns, with rfc2136 or hook: true"}},
		{"a.example.com", "challenge: dns-01, dns: {resolver: 10.0.0.1}", []string{"4: ssl.acme.dns: does not say how to change the records: write rfc2136, or hook: true"}},
		{"a.example.com", ready + ", dns: {hook: true}", []string{"4: ssl.acme.dns: warning: is not used: write challenge: dns-01"}},
	} {
		wantProblems(t, acmeDocument(c.hosts, c.settings), map[string][]byte{"wrong": []byte("s3cret!")}, c.want...)
	}
}

func TestNamesThatNeedACertificate(t *testing.T) {
	chain, key := newAuthority(t).pairFor("shop.example.com", "*.apps.example.com")
	files := map[string][]byte{"cert.pem": chain, "key.pem": key}
	const inFile = "  cert_file: cert.pem\n  key_file: key.pem\n"
	for _, c := range []struct{ hosts, settings, more, want string }{
		{"b.example.com, A.example.com", "", "", "a.example.com b.example.com"},
		{"a.example.com, 10.0.0.1, '2001:db8::1', db.internal, a_b.example.com, host", "", "", "a.example.com"},
		{"db.internal, host", "directory: 'https://ca.example'", "", "db.internal host"},
		{"a.example.com", "hosts: [a.example.com, mail.example.com]", "", "a.example.com mail.example.com"},
		{"'*.example.com', a.example.com, example.com, a.b.example.com", "challenge: dns-01, dns: {hook: true}", "", "*.example.com a.b.example.com example.com"},
		{"'*.example.com', a.example.com", "", "", "a.example.com"},
		{"shop.example.com, a.apps.example.com, '*.apps.example.com', a.b.apps.example.com, example.com", "", inFile, "a.b.apps.example.com example.com"},
	} {
		r := mustParse(t, acmeDocument(c.hosts, c.settings)+c.more, files)
		if got := strings.Join(r.ACMENames(), " "); got != c.want {
			t.Errorf("%s, %s: %s, want %s", c.hosts, c.settings, got, c.want)
		}
		if !slices.IsSorted(r.ACMENames()) {
			t.Errorf("%v is not sorted", r.ACMENames())
		}
	}
}

func TestRoutesWithoutTLSNeedNoCertificate(t *testing.T) {
	r := mustParse(t, `
server:
  port: 8443
  listeners: [{name: internal, port: 8081}]
  reverse_proxy:
    - {path: /, hosts: [shop.example.com]}
    - {path: /, hosts: [admin.example.com], listeners: [internal]}
    - {path: /, hosts: [both.example.com], listeners: [internal, main]}
ssl: {enabled: true, acme: {challenge: tls-alpn-01}}
`, nil)
	if got := strings.Join(r.ACMENames(), " "); got != "both.example.com shop.example.com" {
		t.Errorf("got %s", got)
	}
}

// pyservectl sends the files that a first parse asks for. None of them is there yet.
func TestACMEAsksForAllFilesAtOnce(t *testing.T) {
	var asked []string
	document := "server:\n  reverse_proxy: [{path: /, hosts: [a.example.com]}]\nssl:\n  enabled: true\n  acme:\n    ca_file: ca.pem\n    challenge: dns-01\n" +
		"    dns: {rfc2136: {server: ns, zone: example.com, secret_file: tsig.key}}\n    eab: {key_id: a, hmac_file: eab.key}\n"
	parse([]byte(document), func(name string) ([]byte, error) {
		asked = append(asked, name)
		return nil, fs.ErrNotExist
	}, today)
	if slices.Sort(asked); !slices.Equal(slices.Compact(asked), []string{"ca.pem", "eab.key", "tsig.key"}) {
		t.Errorf("asked for %q", asked)
	}
}
