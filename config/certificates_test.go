package config

import (
	"bytes"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"slices"
	"testing"
	"time"

	"github.com/pyserve/pyserve/config/model"
)

const twoCertificates = `server: {reverse_proxy: [{}]}
ssl:
  enabled: true
  certificates:
    - {cert_file: a.pem, key_file: a.key}
    - {cert_file: b.pem, key_file: b.key}
`

func TestCertificateList(t *testing.T) {
	a := newAuthority(t)
	files := make(map[string][]byte)
	files["a.pem"], files["a.key"] = a.pairFor("a.example")
	files["b.pem"], files["b.key"] = a.pairFor("b.example")
	r := mustParse(t, twoCertificates, files)
	if got := names(r.Certificates); !slices.Equal(got, []string{"b.pem", model.CertificateName}) ||
		r.Listener.Certificate != model.CertificateName {
		t.Errorf("the certificates are %q, and the default is %q", got, r.Listener.Certificate)
	}
	if first := r.Certificates[model.CertificateName]; !bytes.Equal(first.ChainPem, files["a.pem"]) ||
		first.Additional || !r.Certificates["b.pem"].Additional {
		t.Error("the first certificate is not the default")
	}
	stored := StoredFiles([]byte(twoCertificates), r)
	for name, content := range files {
		if !bytes.Equal(stored[name], content) {
			t.Errorf("the stored copy of %s is %q", name, stored[name])
		}
	}
}

func TestCertificatesThatShareANameOrFile(t *testing.T) {
	a := newAuthority(t)
	files := make(map[string][]byte)
	files["a.pem"], files["a.key"] = a.pairFor("a.example", "*.b.example")
	files["b.pem"], files["b.key"] = a.complete(&x509.Certificate{
		NotAfter: today.AddDate(2, 0, 0), DNSNames: []string{"A.example", "*.b.example"},
	})
	wantProblems(t, twoCertificates, files,
		`5: ssl.certificates[0].cert_file: warning: two certificates cover a.example and 1 more name: `+
			`nodes serve "b.pem" (expires on 2028-05-01) rather than "a.pem"`)
	wantProblems(t, twoCertificates+"    - {cert_file: b.pem, key_file: b.key}\n  cert_file: b.pem\n  key_file: b.key\n",
		map[string][]byte{"a.pem": files["a.pem"], "a.key": files["a.key"], "b.pem": files["b.pem"], "b.key": files["b.key"]},
		`5: ssl.certificates[0].cert_file: warning: two certificates cover a.example and 1 more name: `+
			`nodes serve "b.pem" (expires on 2028-05-01) rather than "a.pem"`,
		`6: ssl.certificates[1].cert_file: warning: "b.pem" is listed twice: remove one of the entries`,
		`7: ssl.certificates[2].cert_file: warning: "b.pem" is listed twice: remove one of the entries`)
}

func TestIncompleteCertificateList(t *testing.T) {
	const begin = "server: {reverse_proxy: [{}]}\nssl: {enabled: true, certificates: "
	for list, want := range map[string]string{
		"[{cert_file: a.pem}]": "2: ssl.certificates[0]: missing private key: set key_file to the path of a PEM file",
		"[{key_file: a.key}]":  "2: ssl.certificates[0]: missing certificate: set cert_file to the path of a PEM file",
		"[a.pem]": `2: ssl.certificates[0]: "a.pem" is not valid here: ` +
			`expected a mapping such as {cert_file: shop.pem, key_file: shop.key}`,
		"a.pem": `2: ssl.certificates: "a.pem" is not valid here: ` +
			`expected a list such as [{cert_file: shop.pem, key_file: shop.key}]`,
	} {
		_, problems := parse([]byte(begin+list+"}"), nil, today)
		if len(problems) == 0 || problems[0].String() != want {
			t.Errorf("%s: %s, want %s", list, joined(problems), want)
		}
	}
}

func TestChainIsReordered(t *testing.T) {
	root := newAuthority(t)
	middle := &authority{t: t}
	named := &x509.Certificate{IsCA: true, BasicConstraintsValid: true, NotAfter: today.AddDate(5, 0, 0), SubjectKeyId: []byte{1}}
	middle.certificate, middle.key = root.sign(named)
	leaf, key := middle.pairFor("a.example")
	intermediate, top := inPEM(middle.certificate), inPEM(root.certificate)
	want := slices.Concat(leaf, intermediate, top)
	for _, order := range [][]byte{
		want, slices.Concat(leaf, top, intermediate), slices.Concat(top, intermediate, leaf), slices.Concat(intermediate, leaf, top),
	} {
		r := mustParse(t, sslDocument, map[string][]byte{"./ssl/cert.pem": order, "./ssl/key.pem": key})
		if got := r.Certificates[model.CertificateName].ChainPem; !bytes.Equal(got, want) {
			t.Errorf("the chain is not in order:\n%s", got)
		}
	}
}

func TestCertificatesThatClientsReject(t *testing.T) {
	a, other := newAuthority(t), newAuthority(t)
	names, end := []string{"a.example"}, today.AddDate(1, 0, 0)
	const at = `4: ssl.cert_file: warning: `
	for want, c := range map[string]struct {
		template x509.Certificate
		more     []byte
	}{
		`the certificate in "./ssl/cert.pem" expires on 2026-05-21: renew it`: {template: x509.Certificate{
			NotAfter: today.AddDate(0, 0, 20), DNSNames: names,
		}},
		`the certificate in "./ssl/cert.pem" is not valid before 2026-05-01 13:05 UTC: clients will reject it`: {
			template: x509.Certificate{NotBefore: today.Add(65 * time.Minute), NotAfter: end, DNSNames: names}},
		`the certificate in "./ssl/cert.pem" has only a common name: most clients will reject it; ` +
			`reissue it with a subject alternative name`: {template: x509.Certificate{NotAfter: end}},
		`"./ssl/cert.pem" has no intermediate certificate: many clients will reject it; ` +
			`use the file with the full chain, often called fullchain.pem`: {
			template: x509.Certificate{NotAfter: end, DNSNames: names, IssuingCertificateURL: []string{"http://ca.example/ca.der"}}},
		`"./ssl/cert.pem" lacks the issuer of the leaf certificate: many clients will reject it; use the chain that the CA provided`: {
			template: x509.Certificate{NotAfter: end, DNSNames: names}, more: inPEM(other.certificate)},
		`the certificate in "./ssl/cert.pem" requires a stapled OCSP response (must-staple), which nodes do not send: ` +
			`some clients will reject it; reissue it without that extension`: {
			template: x509.Certificate{
				NotAfter: end, DNSNames: names, ExtraExtensions: []pkix.Extension{
					{Id: asn1.ObjectIdentifier{1, 3, 6, 1, 5, 5, 7, 1, 24}, Value: []byte{0x30, 3, 2, 1, 5}},
				},
			}},
	} {
		chain, key := a.complete(&c.template)
		wantProblems(t, sslDocument, map[string][]byte{"./ssl/cert.pem": append(chain, c.more...), "./ssl/key.pem": key}, at+want)
	}
}

func TestHostWithoutCertificate(t *testing.T) {
	files := make(map[string][]byte)
	files["./ssl/cert.pem"], files["./ssl/key.pem"] = newAuthority(t).pairFor("a.example", "*.b.example")
	document := func(hosts, more string) string {
		return "server: {http_port: 80, reverse_proxy: [{port: 3000, hosts: [" + hosts + "]" + more +
			"}]}\nssl: {enabled: true, cert_file: ./ssl/cert.pem, key_file: ./ssl/key.pem}"
	}
	wantProblems(t, document("a.example, c.b.example, '*.b.example'", ""), files)
	wantProblems(t, document("c.example", ", listeners: [http]"), files)
	const at = "2: ssl: warning: no certificate covers "
	const advice = ": clients will reject the connection; add one to ssl.certificates"
	wantProblems(t, document("A.example, c.example", ""), files, at+"c.example"+advice)
	wantProblems(t, document("b.example, c.d.b.example, 10.0.0.1", ""), files, at+"10.0.0.1 and 2 more hosts"+advice)
}
