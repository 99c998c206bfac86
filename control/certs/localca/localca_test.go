package localca

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
)

func newCA(t *testing.T, now time.Time, domains ...string) *CA {
	t.Helper()
	m, err := Create(domains, now)
	if err != nil {
		t.Fatal(err)
	}
	entry, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	ca, err := Parse(entry)
	if err != nil {
		t.Fatal(err)
	}
	return ca
}

// verify checks a certificate like a client that has imported ca.
func verify(ca *CA, leaf *x509.Certificate, host string) error {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca.PEM())
	_, err := leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: host})
	return err
}

func TestClientsTrustPrivateNames(t *testing.T) {
	now := time.Now()
	ca, other := newCA(t, now, "corp.example.com"), newCA(t, now)
	for _, name := range []string{
		"localhost", "a.localhost", "app.test", "*.app.test", "db.internal", "nas.lan", "pi.local",
		"a.home.arpa",
		"corp.example.com", "a.b.corp.example.com", "10.1.2.3", "172.31.0.1", "192.168.1.1",
		"127.0.0.1", "::1", "fd00::1",
	} {
		m, err := ca.Issue(name, now)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		pair, err := tls.X509KeyPair(m.GetChainPem(), m.GetKeyPem())
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}

		if err := verify(ca, pair.Leaf, strings.Replace(name, "*", "any", 1)); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if !ca.Issued(pair.Leaf) || other.Issued(pair.Leaf) {
			t.Errorf("%s is attributed to the wrong CA", name)
		}
	}
}

func TestNameConstraintsExcludePublicNames(t *testing.T) {
	now := time.Now()
	ca := newCA(t, now, "corp.example.com")
	if !model.ParseLeaf(ca.PEM()).PermittedDNSDomainsCritical {
		t.Error("the name constraints are not critical")
	}
	key, _, err := newKey()
	if err != nil {
		t.Fatal(err)
	}

	for _, name := range []string{
		"example.com", "notcorp.example.com", "a.test.example.com", "a.plan", "in-addr.arpa", "nas",
		"192.0.2.1", "172.32.0.1", "2001:db8::1",
	} {
		if _, err := ca.Issue(name, now); err == nil {
			t.Errorf("%s was issued", name)
		}

		// Sign as someone who has the key.
		template := &x509.Certificate{NotBefore: now.Add(-time.Minute), NotAfter: now.Add(time.Hour)}
		if ip := net.ParseIP(name); ip != nil {
			template.IPAddresses = []net.IP{ip}
		} else {
			template.DNSNames = []string{name}
		}
		der, err := x509.CreateCertificate(rand.Reader, template, ca.certificate, key.Public(), ca.key)
		if err != nil {
			t.Fatal(err)
		}
		err = verify(ca, model.ParseLeaf(encode("CERTIFICATE", der)), name)
		if invalid, _ := errors.AsType[x509.CertificateInvalidError](err); invalid.Reason != x509.CANotAuthorizedForThisName {
			t.Errorf("%s: got %v, want a violation of the name constraints", name, err)
		}
	}
}

func TestUnusableCANamesTheRemedy(t *testing.T) {
	now := time.Now()
	ca := newCA(t, now)
	_, corrupt := Parse([]byte("corrupt"))
	for want, err := range map[string]error{
		"is corrupt":           corrupt,
		"ssl.local_ca.domains": ca.Check("corp.example.com", now),
		"not valid before":     ca.Check("a.test", now.Add(-2*backdate)),
		"valid only until":     ca.Check("a.test", now.Add(caLifetime-leafLifetime/2)),
	} {
		if err == nil || !strings.Contains(err.Error(), want) ||
			!strings.Contains(err.Error(), "keys rotate local-ca") {
			t.Errorf("got %v, want %q and the remedy", err, want)
		}
	}
}
