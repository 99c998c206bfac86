package config

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/binary"
	"encoding/pem"
	"errors"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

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
	wantProblems(t, document("b.example, c.d.b.example, 10.0.0.1", ""), files,
		at+"10.0.0.1, b.example, c.d.b.example"+advice+", or set ssl.local_ca: true")
	wantProblems(t, document("c.example, d.example, e.example, f.example, g.example, h.example", ""), files,
		at+"c.example, d.example, e.example, f.example, g.example and 1 more host"+advice)
}

// inUTF16 encodes text with a byte order mark, like PowerShell's ">".
func inUTF16(text string, order binary.AppendByteOrder) []byte {
	out := order.AppendUint16(nil, 0xFEFF)
	for _, c := range utf16.Encode([]rune(text)) {
		out = order.AppendUint16(out, c)
	}
	return out
}

func TestPEMFormats(t *testing.T) {
	files := sslFiles(t)
	leaf, other, key := string(files["./ssl/cert.pem"]), string(files["./ca.pem"]), string(files["./ssl/key.pem"])
	block, _ := pem.Decode(files["./ssl/cert.pem"])
	keyBlock, _ := pem.Decode(files["./ssl/key.pem"])
	both := leaf + other
	for name, test := range map[string]struct {
		cert string
		key  string // empty for the original key
		want string
	}{
		"byte order mark":               {cert: "\uFEFF" + both, key: "\uFEFF" + key, want: both},
		"byte order mark in the middle": {cert: leaf + "\uFEFF" + other, want: both},
		"no line break between":         {cert: strings.TrimSpace(leaf) + other, want: both},
		"no line break at the end":      {cert: strings.TrimSpace(both), key: strings.TrimSpace(key), want: both},
		"line ends of Windows": {cert: strings.ReplaceAll(both, "\n", "\r\n"),
			key: strings.ReplaceAll(key, "\n", "\r\n"), want: both},
		"line ends of old Macs":        {cert: strings.ReplaceAll(both, "\n", "\r"), key: strings.ReplaceAll(key, "\n", "\r"), want: both},
		"text before each":             {cert: "Bag Attributes\n  friendlyName: a\n" + leaf + "subject=CN = b\n" + other, want: both},
		"text before on the same line": {cert: "cert: " + both, key: "key: " + key, want: both},
		"indented": {cert: "  " + strings.ReplaceAll(both, "\n", "\n  "),
			key: "\t" + strings.ReplaceAll(key, "\n", "\n\t"), want: both},
		"blank lines": {cert: strings.ReplaceAll(both, "\n", "\n\n"), want: both},
		"on one line": {cert: strings.ReplaceAll(both, "\n", " "), key: strings.ReplaceAll(key, "\n", " "), want: both},
		"line breaks written as escapes": {cert: strings.ReplaceAll(both, "\n", `\n`),
			key: strings.ReplaceAll(key, "\n", `\r\n`), want: both},
		"UTF-16":           {cert: string(inUTF16(both, binary.LittleEndian)), key: string(inUTF16(key, binary.BigEndian)), want: both},
		"X509 CERTIFICATE": {cert: strings.ReplaceAll(both, " CERT", " X509 CERT"), want: both},
		"not in PEM":       {cert: string(block.Bytes), key: string(keyBlock.Bytes), want: leaf},
	} {
		t.Run(name, func(t *testing.T) {
			saved := map[string][]byte{"./ssl/cert.pem": []byte(test.cert), "./ssl/key.pem": files["./ssl/key.pem"]}
			if test.key != "" {
				saved["./ssl/key.pem"] = []byte(test.key)
			}
			got := mustParse(t, sslDocument, saved).Certificates[model.CertificateName]
			if string(got.ChainPem) != test.want || !bytes.Equal(got.KeyPem, files["./ssl/key.pem"]) {
				t.Errorf("the chain is\n%s", got.ChainPem)
			}
		})
	}
}

func TestPEMProblems(t *testing.T) {
	files := sslFiles(t)
	leaf, other, key := string(files["./ssl/cert.pem"]), string(files["./ca.pem"]), string(files["./ssl/key.pem"])
	lines := func(text string, n int) string { return strings.Join(strings.SplitAfter(text, "\n")[:n], "") }
	without := func(text string, i int) string {
		return strings.Join(slices.Delete(strings.SplitAfter(text, "\n"), i, i+1), "")
	}
	named := func(kind string) string { return strings.ReplaceAll(key, "PRIVATE KEY", kind) }
	const certAt, keyAt = `4: ssl.cert_file: `, `5: ssl.key_file: `
	const noEnd = "is truncated: its last line, -----END CERTIFICATE-----, is missing"
	for name, test := range map[string]struct{ cert, key, want string }{
		"second certificate without its end": {cert: leaf + lines(other, 4), want: certAt + `certificate 2 in "./ssl/cert.pem" ` + noEnd},
		"first certificate without its end":  {cert: lines(leaf, 4) + other, want: certAt + `certificate 1 in "./ssl/cert.pem" ` + noEnd},
		"cut in the last line": {cert: leaf + strings.TrimSuffix(other, "ATE-----\n"),
			want: certAt + `certificate 2 in "./ssl/cert.pem" ` + noEnd},
		"cut in the first line": {cert: leaf + "-----BEGIN CERTIF", want: certAt + `certificate 2 in "./ssl/cert.pem" ` + noEnd},
		"a line is missing": {cert: leaf + without(other, 3),
			want: certAt + `certificate 2 in "./ssl/cert.pem" is truncated: copy the file again`},
		"an odd character": {cert: strings.Replace(leaf, "M", "…", 1),
			want: certAt + `certificate 1 in "./ssl/cert.pem" is corrupt: copy the file again`},
		"key without its end": {key: lines(key, 3),
			want: keyAt + `the key in "./ssl/key.pem" is truncated: its last line, -----END PRIVATE KEY-----, is missing`},
		"key without a line": {key: without(key, 2), want: keyAt + `the key in "./ssl/key.pem" is truncated: copy the file again`},
		"key of OpenSSH": {key: named("OPENSSH PRIVATE KEY"),
			want: keyAt + `the key in "./ssl/key.pem" is in OpenSSH format: convert it to PEM (ssh-keygen -p -m PEM -f …)`},
		"key locked in the old way": {key: strings.Replace(key, "KEY-----\n", "KEY-----\nProc-Type: 4,ENCRYPTED\n"+
			"DEK-Info: AES-256-CBC,00\n\n", 1),
			want: keyAt + `the key in "./ssl/key.pem" is encrypted with a passphrase: decrypt it (openssl pkey -in … -out …)`},
		"public key": {key: named("PUBLIC KEY"),
			want: keyAt + `"./ssl/key.pem" contains a public key, not a private key: use a different file`},
		"certificate request": {cert: strings.ReplaceAll(leaf, "CERTIFICATE", "CERTIFICATE REQUEST"),
			want: certAt + `"./ssl/cert.pem" contains a certificate request, not a certificate: use the certificate file issued by the CA`},
		"empty": {cert: "\n", want: certAt + `"./ssl/cert.pem" is empty: it must contain a certificate in PEM format`},
		"dashes of a word processor": {cert: strings.ReplaceAll(leaf, "-----", "—–"),
			want: certAt + `"./ssl/cert.pem" is missing the line -----BEGIN CERTIFICATE-----: use five hyphens on each side`},
		"PKCS #12": {cert: "\x30\x82\x03\x00\x02\x01\x03", want: certAt +
			`"./ssl/cert.pem" is in a binary format such as PKCS #12: convert it to PEM (openssl pkcs12 -in … -nodes -out …)`},
		"trusted certificate": {cert: leaf + strings.ReplaceAll(other, " CERT", " TRUSTED CERT"),
			want: certAt + `certificate 2 in "./ssl/cert.pem" is in an OpenSSL-specific format: convert it (openssl x509 -in … -out …)`},
	} {
		t.Run(name, func(t *testing.T) {
			saved := map[string][]byte{"./ssl/cert.pem": []byte(leaf), "./ssl/key.pem": []byte(key)}
			if test.cert != "" {
				saved["./ssl/cert.pem"] = []byte(test.cert)
			}
			if test.key != "" {
				saved["./ssl/key.pem"] = []byte(test.key)
			}
			wantProblems(t, sslDocument, saved, test.want)
		})
	}
}

// Earlier versions ignored the truncated certificate.
func TestTruncatedChainInActiveConfig(t *testing.T) {
	files := sslFiles(t)
	leaf := files["./ssl/cert.pem"]
	cut := slices.Concat(leaf, files["./ca.pem"][:100])
	r, problems := parse([]byte(sslDocument),
		memory(map[string][]byte{"./ssl/cert.pem": cut, "./ssl/key.pem": files["./ssl/key.pem"]}), today, AcceptedBefore)
	if r == nil || !bytes.Equal(r.Certificates[model.CertificateName].ChainPem, leaf) ||
		!strings.Contains(joined(problems), "warning: certificate 2") {
		t.Errorf("got %v", joined(problems))
	}
}

const sslDocument = `server: {reverse_proxy: [{}]}
ssl:
  enabled: true
  cert_file: ./ssl/cert.pem
  key_file: ./ssl/key.pem
`

func TestCertificateIsReadFromFiles(t *testing.T) {
	files := sslFiles(t)
	r := mustParse(t, sslDocument, files)
	if r.Listener.Certificate != model.CertificateName {
		t.Errorf("the listener's certificate is %q", r.Listener.Certificate)
	}
	c := r.Certificates[model.CertificateName]
	if _, err := tls.X509KeyPair(c.ChainPem, c.KeyPem); err != nil {
		t.Error(err)
	}
}

func TestCertificateFileWithKey(t *testing.T) {
	files := sslFiles(t)
	both := slices.Concat([]byte("some words\n"), files["./ssl/key.pem"], files["./ssl/cert.pem"])
	r := mustParse(t, sslDocument, map[string][]byte{"./ssl/cert.pem": both, "./ssl/key.pem": both})
	if got := r.Certificates[model.CertificateName].ChainPem; !bytes.Equal(got, files["./ssl/cert.pem"]) {
		t.Errorf("the chain is\n%s", got)
	}
}

func TestCertificateProblems(t *testing.T) {
	files := sslFiles(t)
	cert, key := files["./ssl/cert.pem"], files["./ssl/key.pem"]
	_, otherKey := newAuthority(t).pair(today.AddDate(1, 0, 0))
	expired, expiredKey := newAuthority(t).pair(today.AddDate(0, 0, -1))
	block, _ := pem.Decode(key)
	locked := pem.EncodeToMemory(&pem.Block{Type: "ENCRYPTED PRIVATE KEY", Bytes: block.Bytes})
	nonsense := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: []byte("secret secret")})
	broken := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: []byte("no certificate")})
	const certAt, keyAt = "4: ssl.cert_file: ", "5: ssl.key_file: "
	for name, test := range map[string]struct {
		cert, key []byte
		want      []string
	}{
		"missing": {nil, key, []string{certAt + `"./ssl/cert.pem" cannot be read: file does not exist`}},
		"both missing": {nil, nil, []string{
			certAt + `"./ssl/cert.pem" cannot be read: file does not exist`, keyAt + `"./ssl/key.pem" cannot be read: file does not exist`,
		}},
		"no PEM": {[]byte("x"), key,
			[]string{certAt + `"./ssl/cert.pem" contains no certificate in PEM format, which begins with -----BEGIN CERTIFICATE-----`}},
		"broken": {broken, key, []string{certAt + `certificate 1 in "./ssl/cert.pem" is invalid: malformed certificate`}},
		"swapped": {key, cert, []string{
			certAt + `"./ssl/cert.pem" contains a private key, not a certificate: use the certificate file`,
			keyAt + `"./ssl/key.pem" contains a certificate, not a private key: use the key file`,
		}},
		"another's key": {cert, otherKey, []string{
			keyAt + `"./ssl/key.pem" does not match the certificate in "./ssl/cert.pem": use a matching certificate and key`,
		}},
		"locked key": {cert, locked,
			[]string{keyAt + `the key in "./ssl/key.pem" is encrypted with a passphrase: decrypt it (openssl pkey -in … -out …)`}},
		"nonsense key": {cert, nonsense,
			[]string{keyAt + `the key in "./ssl/key.pem" has an unknown format: use a PKCS #8, PKCS #1 or SEC 1 key in PEM`}},
		"too large": {bytes.Repeat([]byte("x"), maxFileBytes+1), key,
			[]string{certAt + `"./ssl/cert.pem" cannot be read: file too large: 1048577 bytes (limit 1048576)`}},
		"expired": {expired, expiredKey,
			[]string{certAt + `warning: the certificate in "./ssl/cert.pem" expired on 2026-04-30: clients will reject it`}},
	} {
		t.Run(name, func(t *testing.T) {
			files := make(map[string][]byte)
			if test.cert != nil {
				files["./ssl/cert.pem"] = test.cert
			}
			if test.key != nil {
				files["./ssl/key.pem"] = test.key
			}
			wantProblems(t, sslDocument, files, test.want...)
			_, problems := parse([]byte(sslDocument), memory(files), today)
			body := strings.Split(string(test.key), "\n")
			if len(body) > 1 && strings.Contains(joined(problems), body[1][:8]) {
				t.Error("a problem quotes the key")
			}
		})
	}
}

func TestDisabledSSL(t *testing.T) {
	off := strings.Replace(sslDocument, "enabled: true", "enabled: false", 1)
	wantProblems(t, off, nil)
	unsaid := strings.Replace(sslDocument, "enabled: true", "# enabled", 1)
	wantProblems(t, unsaid, nil, "4: ssl: warning: TLS is disabled: set enabled: true")
}

func TestParseWithoutFiles(t *testing.T) {
	_, problems := Parse([]byte(sslDocument), nil)
	if !strings.Contains(joined(problems), "files are not available") {
		t.Error(joined(problems))
	}
}

func TestBackendTLS(t *testing.T) {
	files := sslFiles(t)
	r := mustParse(t, routeEntry(`
host: a
port: 443
ssl: true
tls: {ca_file: ./ca.pem, cert_file: ./ssl/cert.pem, key_file: ./ssl/key.pem, server_name: B.example.com, insecure_skip_verify: no}`), files)
	got := r.Pools["/"].Tls
	if !bytes.Equal(got.CaPem, files["./ca.pem"]) || !bytes.Equal(got.ChainPem, files["./ssl/cert.pem"]) ||
		!bytes.Equal(got.KeyPem, files["./ssl/key.pem"]) {
		t.Error("a file is not what it was")
	}
	if got.ServerName != "b.example.com" || got.InsecureSkipVerify {
		t.Errorf("got %q, %v", got.ServerName, got.InsecureSkipVerify)
	}
	r = mustParse(t, routeEntry(`{port: 443, ssl: true, tls: {ca_file: "", cert_file: "", key_file: "", server_name: "", `+
		`insecure_skip_verify: false}}`), nil)
	if tls := r.Pools["/"].Tls; tls == nil || tls.CaPem != nil || tls.ServerName != "" {
		t.Errorf("got %v", tls)
	}
}

func TestRenegotiationIsStoredUnlessDefault(t *testing.T) {
	const certificate = "cert_file: ./ssl/cert.pem, key_file: ./ssl/key.pem, "
	files := sslFiles(t)
	for settings, want := range map[string]string{
		"renegotiation: true": "true", "renegotiation: false": "unset", certificate + "server_name: a": "unset",
		certificate + "renegotiation: true": "unset", certificate + "renegotiation: false": "false",
	} {
		got := "unset"
		parsed := mustParse(t, routeEntry("{port: 443, ssl: true, tls: {"+settings+"}}"), files)
		if r := parsed.Pools["/"].Tls.Renegotiation; r != nil {
			got = strconv.FormatBool(*r)
		}
		if got != want {
			t.Errorf("%s: got %s, want %s", settings, got, want)
		}
	}
}

func TestBackendTLSProblems(t *testing.T) {
	files := sslFiles(t)
	const at = "3: server.reverse_proxy[0].tls"
	for written, want := range map[string]string{
		"port: 443, ssl: true, tls: {cert_file: ./ssl/cert.pem}": at +
			": a client certificate requires a private key: set both cert_file and key_file, or neither",
		"port: 443, ssl: true, tls: {ca_file: ./none.pem}": at + `.ca_file: "./none.pem" cannot be read: file does not exist`,
		"port: 443, ssl: true, tls: {ca_file: ./ssl/key.pem}": at +
			`.ca_file: "./ssl/key.pem" contains a private key, not a certificate: use the certificate file`,
		"port: 443, ssl: true, tls: {server_name: 'a:443'}": at + `.server_name: "a:443" must contain only a host: use a`,
		"port: 443, ssl: true, tls: {ca_file: ./ca.pem, insecure_skip_verify: true}": at +
			".ca_file: warning: has no effect: insecure_skip_verify is true",
		"tls: {ca_file: ./ca.pem}":                     at + ": warning: has no effect: no backend of this route has ssl: true",
		`port: 443, ssl: true, tls: {ca_file: "a\nb"}`: at + `.ca_file: in double quotes \n is a control character: use single quotes`,
	} {
		wantProblems(t, routeEntry("{"+written+"}"), files, want)
	}
}

func TestEachFileIsReadOnce(t *testing.T) {
	reads := make(map[string]int)
	document := "server:\n  reverse_proxy:\n" +
		"    - {path: /a, port: 443, ssl: true, tls: {ca_file: ca.pem}}\n" +
		"    - {path: /b, port: 443, ssl: true, tls: {ca_file: ca.pem}}\n"
	_, problems := Parse([]byte(document), func(name string) ([]byte, error) {
		reads[name]++
		return nil, errors.New("the disk is gone")
	})
	if got, want := joined(problems),
		`3: server.reverse_proxy[0].tls.ca_file: "ca.pem" cannot be read: the disk is gone`; got != want || reads["ca.pem"] != 1 {
		t.Errorf("%d reads, problems:\n%s", reads["ca.pem"], got)
	}
}
