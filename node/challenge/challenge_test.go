package challenge

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config/model"
)

func TestOnlyKnownTokensHaveAResponse(t *testing.T) {
	var s Set
	if s.Response([]byte(path+"a")) != nil {
		t.Error("an empty set has a response")
	}
	err := s.Replace([]Challenge{
		{Type: HTTP01, Host: "a.example.com", Token: "token-a", KeyAuthorization: "token-a.key"},
		{Type: "dns-01", Host: "b.example.com", Token: "b", KeyAuthorization: "b"},
		{Type: HTTP01, Host: "c.example.com", KeyAuthorization: "c"},
		{Type: HTTP01, Host: "d.example.com", Token: "d"},
	})
	if err == nil || strings.Count(err.Error(), "\n") != 2 || !strings.Contains(err.Error(), `"b.example.com": unsupported type "dns-01"`) {
		t.Errorf("the invalid ones are reported as %v", err)
	}
	for requested, want := range map[string]string{
		path + "token-a": "token-a.key", path + "token-A": "", path + "token-a/": "",
		path + "b": "", path + "d": "", path: "", "/token-a": "", "": "",
	} {
		if got := s.Response([]byte(requested)); string(got) != want {
			t.Errorf("%q has the response %q, want %q", requested, got, want)
		}
	}
	if err := s.Replace(nil); err != nil || s.Response([]byte(path+"token-a")) != nil {
		t.Errorf("a closed challenge still has a response, %v", err)
	}
}

func TestHandshakeHasTheCertificateOfTheHost(t *testing.T) {
	var s Set
	open := []Challenge{
		{Type: TLSALPN01, Host: "A.example.com", KeyAuthorization: "a"},
		{Type: TLSALPN01, Host: "b.example.com", KeyAuthorization: "b"},
	}
	if err := s.Replace(open); err != nil {
		t.Fatal(err)
	}
	config := func(host string, protocols ...string) *tls.Config {
		return s.Config(&tls.ClientHelloInfo{ServerName: host, SupportedProtos: protocols})
	}
	for _, other := range []*tls.Config{
		config("a.example.com"), config("a.example.com", "h2"), config("a.example.com", Protocol, "h2"),
		config("c.example.com", Protocol), config("", Protocol),
	} {
		if other != nil {
			t.Errorf("a handshake that is no challenge gets %v", other.NextProtos)
		}
	}
	made := config("a.EXAMPLE.com", Protocol)
	if made == nil {
		t.Fatal("the challenge has no certificate")
	}
	leaf, err := x509.ParseCertificate(made.Certificates[0].Certificate[0])
	if err != nil {
		t.Fatal(err)
	}
	digest := sha256.Sum256([]byte("a"))
	want, _ := asn1.Marshal(digest[:])
	at := slices.IndexFunc(leaf.Extensions, func(e pkix.Extension) bool { return e.Id.Equal(identifier) })
	if at < 0 || !leaf.Extensions[at].Critical || !slices.Equal(leaf.Extensions[at].Value, want) ||
		!slices.Equal(leaf.DNSNames, []string{"a.example.com"}) {
		t.Errorf("the certificate for %v has the extensions %v", leaf.DNSNames, leaf.Extensions)
	}
	open[1].KeyAuthorization = "new"
	before := config("b.example.com", Protocol)
	if err := s.Replace(open); err != nil || config("a.example.com", Protocol) != made || config("b.example.com", Protocol) == before {
		t.Errorf("the certificate of an open challenge was made again, or a new one was not: %v", err)
	}
}

func TestPrecheckIsServedForEveryHostWithoutAChallenge(t *testing.T) {
	var s Set
	if err := s.Replace([]Challenge{
		{Type: TLSALPN01, Host: "a.example.com", KeyAuthorization: "a"},
		{Type: TLSALPN01, Host: model.PrecheckHost, KeyAuthorization: "check"},
	}); err != nil {
		t.Fatal(err)
	}
	for host, want := range map[string]string{"a.example.com": "a.example.com",
		"b.example.com": model.PrecheckHost} {
		config := s.Config(&tls.ClientHelloInfo{ServerName: host, SupportedProtos: []string{Protocol}})
		leaf, err := x509.ParseCertificate(config.Certificates[0].Certificate[0])
		if err != nil {
			t.Fatal(err)
		}
		if got := leaf.DNSNames[0]; got != want {
			t.Errorf("%s gets the certificate for %s, want %s", host, got, want)
		}
	}
}

func TestRequestsAllocateNothing(t *testing.T) {
	var s Set
	requested, hello := []byte("/api/users"), &tls.ClientHelloInfo{ServerName: "a.example.com", SupportedProtos: []string{"h2", "http/1.1"}}
	look := func() {
		s.Response(requested)
		s.Config(hello)
	}
	if n := testing.AllocsPerRun(100, look); n > 0 {
		t.Errorf("without challenges: %v allocations", n)
	}
	if err := s.Replace([]Challenge{{Type: HTTP01, Token: "a", KeyAuthorization: "a"}}); err != nil {
		t.Fatal(err)
	}
	if n := testing.AllocsPerRun(100, look); n > 0 {
		t.Errorf("with a challenge: %v allocations", n)
	}
}
