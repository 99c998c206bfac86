package config

import (
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"maps"
	"math/big"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
)

// crl returns an empty CRL in DER.
func (a *authority) crl(end time.Time) []byte {
	a.t.Helper()
	issuer := *a.certificate
	issuer.KeyUsage = x509.KeyUsageCRLSign
	list := &x509.RevocationList{Number: big.NewInt(1), ThisUpdate: end.AddDate(0, -2, 0), NextUpdate: end}
	der, err := x509.CreateRevocationList(rand.Reader, list, &issuer, a.key)
	if err != nil {
		a.t.Fatal(err)
	}
	return der
}

func crlPEM(der []byte) []byte { return pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der}) }

func crlFiles(t *testing.T) map[string][]byte {
	files, ca, end := sslFiles(t), newAuthority(t), today.AddDate(0, 1, 0)
	files["./ca.pem"], files["der"], files["expired"] = inPEM(ca.certificate), ca.crl(end), ca.crl(today.AddDate(0, 0, -1))
	files["pem"], files["foreign"] = crlPEM(files["der"]), crlPEM(newAuthority(t).crl(end))
	files["mixed"], files["both"] = slices.Concat(files["pem"], files["foreign"]), slices.Concat(files["./ca.pem"], files["pem"])
	files["two"] = slices.Concat(files["./ca.pem"], inPEM(newAuthority(t).certificate))
	files["truncated"] = files["pem"][:100]
	return files
}

// wantProblem checks that a config has one problem, which contains want, or none if want is empty.
func wantProblem(t *testing.T, document string, files map[string][]byte, want string) {
	t.Helper()
	_, problems := parse([]byte(document), memory(files), today)
	if got := joined(problems); len(problems) != min(len(want), 1) || !strings.Contains(got, want) {
		t.Errorf("problems of\n%s\ngot:\n%s\nwant:\n%s", document, got, want)
	}
}

func TestClientAuthProblems(t *testing.T) {
	const on = "mode: require, ca_file: ./ca.pem"
	files := crlFiles(t)
	for settings, want := range map[string]string{
		"[]":                              "",
		"{" + on + ", crl_file: der}":     "",
		"{" + on + ", crl_file: foreign}": `crl_file: the CRL of "CN=test" in "foreign" is not signed by a CA in ca_file`,
		"{" + on + ", crl_file: mixed}":   "", // as for an intermediate CA
		"{mode: require, ca_file: two, crl_file: mixed}":            `crl_file: warning: the CRL of "CN=test" in "mixed" is not signed`,
		"{" + on + ", crl_file: expired}":                           `crl_file: warning: a CRL in "expired" expired on`,
		"{" + on + ", crl_file: truncated}":                         `crl_file: "truncated" has a CRL that is truncated`,
		"{" + on + ", crl_file: ./ca.pem}":                          `crl_file: "./ca.pem" contains no CRL`,
		"{mode: unverified}":                                        "",
		"{mode: unverified, ca_file: ./ca.pem, crl_file: pem}":      "crl_file: warning: has no effect",
		"{crl_file: pem}":                                           "crl_file: warning: has no effect",
		"[{" + on + ", hosts: [192.0.2.1]}]":                        "hosts: \"192.0.2.1\" is an IP address",
		"[{" + on + ", listeners: [mian]}]":                         `listeners: unknown listener "mian"`,
		"[{hosts: ['*.a.test']}, {" + on + ", hosts: [x.a.test]}]":  "client_auth[1]: warning: unreachable entry",
		"[{" + on + ", hosts: [x.a.test]}, {hosts: ['*.a.test']}]":  "",
		"[{listeners: [main], hosts: [a.test]}, {hosts: [a.test]}]": "",
	} {
		document, files := sslDocument, maps.Clone(files)
		if strings.Contains(settings, "x.a.test") {
			files["./ssl/cert.pem"], files["./ssl/key.pem"] = newAuthority(t).pairFor("x.a.test")
			document = "server: {reverse_proxy: [{hosts: [x.a.test], port: 1}]}\n" + document[strings.Index(document, "ssl:"):]
		}
		wantProblem(t, document+"  client_auth: "+settings+"\n", files, want)
	}
	plain := strings.Replace(sslDocument, "enabled: true", "enabled: false", 1)
	_, problems := parse([]byte(plain+"  client_auth: [{"+on+", listeners: [main]}]\n"), memory(files), today)
	if !problems.HasErrors() || !strings.Contains(joined(problems), "the listener main does not use TLS") {
		t.Errorf("a listener without TLS: got %s", joined(problems))
	}
}

func TestClientAuthFilesAreStored(t *testing.T) {
	document := sslDocument + "  client_auth:\n" +
		"    - {hosts: [a.test], mode: require, ca_file: ./ca.pem, crl_file: der}\n" +
		"    - {mode: request, ca_file: both, crl_file: both}\n"
	made := mustParse(t, document, crlFiles(t))
	if rules := made.Listener.GetClientAuthRules(); len(rules) != 2 || !slices.Equal(rules[0].CrlPem, rules[1].CrlPem) {
		t.Fatalf("got the rules %v, want two with the same CRL", rules)
	}
	if again := mustParse(t, document, StoredFiles([]byte(document), made)); !proto.Equal(again.Listener, made.Listener) {
		t.Errorf("with the stored files: got %v, want %v", again.Listener, made.Listener)
	}
}
