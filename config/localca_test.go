package config

import (
	"crypto/x509"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config/model"
)

func withHostsAndSSL(hosts, ssl string) string {
	return "server: {http_port: 80, reverse_proxy: [{port: 3000, hosts: [" + hosts + "]}]}\n" +
		"ssl: {enabled: true, " + ssl + "}"
}

const certificateFileKeys = "cert_file: ./ssl/cert.pem, key_file: ./ssl/key.pem"

func TestEachHostHasOneIssuer(t *testing.T) {
	files := make(map[string][]byte)
	files["./ssl/cert.pem"], files["./ssl/key.pem"] = newAuthority(t).pairFor("a.test", "*.b.test")
	const privateACME = "acme: {directory: 'https://ca.internal/dir', hosts: [b.test]}"
	for _, c := range []struct{ hosts, ssl, local, acme string }{
		{"NAS.lan, 10.0.0.1, '*.a.test', '[FD00:0::1]'", "local_ca: true",
			"*.a.test 10.0.0.1 fd00::1 nas.lan", ""},
		{"a.test, x.b.test, c.test", "local_ca: true, " + certificateFileKeys, "c.test", ""},
		{"a.test, example.com", "local_ca: true, acme: {}", "a.test", "example.com"},
		{"a.test, b.test", "local_ca: true, " + privateACME, "a.test", "b.test"},
		{"a.test", "local_ca: false, " + privateACME, "", "a.test b.test"},
		{"a.corp.example.com, example.com", "local_ca: {domains: [corp.example.com]}, acme: {}",
			"a.corp.example.com", "example.com"},
	} {
		document := withHostsAndSSL(c.hosts, c.ssl)
		wantProblems(t, document, files)
		r := mustParse(t, document, files)
		local, acme := strings.Join(r.LocalNames(), " "), strings.Join(r.ACMENames(), " ")
		if local != c.local || acme != c.acme {
			t.Errorf("%s\ngot local %q and ACME %q, want %q and %q", document, local, acme, c.local, c.acme)
		}
	}
}

func TestProblemsOfAutomaticCertificates(t *testing.T) {
	for _, c := range []struct{ hosts, ssl, want string }{
		{"example.com, nas.lan", "acme: {}",
			"warning: no certificate covers nas.lan: clients will reject the connection; " +
				"add one to ssl.certificates, or set ssl.local_ca: true"},
		{"a.test, example.com", "local_ca: true", "or add its domain to ssl.local_ca.domains"},
		{"a.test, 192.0.2.1", "local_ca: true", "warning: no certificate covers 192.0.2.1:"},
		{"a.test, '*.lan'", "local_ca: true", "wildcards for a top-level domain"},
		{"a.test, a_b.test", "local_ca: true", "neither underscores"},
		{"", "local_ca: true", "warning: no host needs a certificate from the local CA"},
		{"a.test", "local_ca: true, acme: {}", "warning: no public names"},
		{"a.test", "local_ca: {domains: [co.uk]}", "is a public suffix"},
		{"a.test", "local_ca: {domains: [github.io]}", "is a public suffix"},
		{"a.test", "local_ca: {domains: [192.0.2.1]}", "is an IP address"},
		{"example.com", "acme: {replace_files: true}", "warning: has no effect without hosts"},
	} {
		document := strings.Replace(withHostsAndSSL(c.hosts, c.ssl), ", hosts: []", "", 1)
		_, problems := parse([]byte(document), memory(nil), today)
		if len(problems) != 1 || !strings.Contains(joined(problems), c.want) {
			t.Errorf("%s\ngot %s\nwant only %s", document, joined(problems), c.want)
		}
	}
}

func TestACMEReplacesTheFilesOfListedHosts(t *testing.T) {
	expires := today.AddDate(0, 0, 80)
	files := make(map[string][]byte)
	files["./ssl/cert.pem"], files["./ssl/key.pem"] = newAuthority(t).complete(&x509.Certificate{
		NotBefore: today.AddDate(0, 0, -10), NotAfter: expires, DNSNames: []string{"*.example.com"},
	})

	for option, want := range map[string]model.Replacement{
		"false": {Due: expires.AddDate(0, 0, -30), Expires: expires},
		"true":  {Expires: expires},
	} {
		document := withHostsAndSSL("a.example.com, b.example.com",
			certificateFileKeys+", acme: {hosts: [a.example.com], replace_files: "+option+"}")
		wantProblems(t, document, files)
		r := mustParse(t, document, files)

		all := r.ACMEReplacements()
		if got := all["a.example.com"]; len(all) != 1 || !got.Due.Equal(want.Due) ||
			!got.Expires.Equal(expires) {
			t.Errorf("replace_files: %s: got %v for %v, want %v", option, got,
				slices.Collect(maps.Keys(all)), want)
		}
		if got := len(r.Listener.GetPreferAcme()) > 0; got != want.Due.IsZero() {
			t.Errorf("replace_files: %s: the listener prefers ACME: %v", option, got)
		}
	}
}
