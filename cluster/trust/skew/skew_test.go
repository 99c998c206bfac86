package skew

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"math/big"
	"strings"
	"testing"
	"time"
)

func TestVerifyToleratesClockSkew(t *testing.T) {
	from := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	until := from.Add(24 * time.Hour)
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotBefore: from, NotAfter: until, DNSNames: []string{"server"},
		BasicConstraintsValid: true, IsCA: true,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	c, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AddCert(c)
	for _, step := range []struct {
		what  string
		now   time.Time
		valid bool
	}{
		{"before the first synchronization", time.Unix(0, 0), true},
		{"a moment before", from.Add(-time.Second), true},
		{"within", from.Add(time.Hour), true},
		{"a moment after", until.Add(Tolerance), true},
		{"long after", until.Add(Tolerance + time.Second), false},
	} {
		now := func() time.Time { return step.now }
		err := Verify([]*x509.Certificate{c}, roots, "server", x509.ExtKeyUsageServerAuth, now)
		if (err == nil) != step.valid || err != nil && !strings.Contains(err.Error(), "expired") {
			t.Errorf("%s: %v", step.what, err)
		}
		if err := Verify([]*x509.Certificate{c}, roots, "other", x509.ExtKeyUsageServerAuth, now); err == nil {
			t.Errorf("%s: the name is not checked", step.what)
		}
		if err := Verify([]*x509.Certificate{c}, roots, "", x509.ExtKeyUsageClientAuth, now); err == nil {
			t.Errorf("%s: the usage is not checked", step.what)
		}
		if err := Verify([]*x509.Certificate{c}, x509.NewCertPool(), "server", x509.ExtKeyUsageServerAuth, now); err == nil {
			t.Errorf("%s: the issuer is not checked", step.what)
		}
	}
	if err := Verify(nil, roots, "server", x509.ExtKeyUsageServerAuth, nil); err == nil {
		t.Error("no certificate is accepted")
	}
}
