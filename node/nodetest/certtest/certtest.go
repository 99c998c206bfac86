// Package certtest creates CAs and certificates for tests. Call [New], then [Authority.Issue] for each server
// and client.
package certtest

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"net/url"
	"slices"
	"testing"
	"time"
)

// lifetime is the certificate validity period, long enough to avoid expiry warnings.
const lifetime = 90 * 24 * time.Hour

// Authority is a certificate authority.
type Authority struct {
	// PEM is the CA certificate.
	PEM   []byte
	cert  *x509.Certificate
	key   *ecdsa.PrivateKey
	chain []byte // PEM of this CA and its issuers, without the root
}

// Pair is a certificate with its private key.
type Pair struct {
	ChainPEM, KeyPEM []byte
	TLS              tls.Certificate
}

// New creates a CA. New and Issue fail the test on error.
func New(t testing.TB) *Authority {
	t.Helper()
	return newAuthority(t, "test authority", nil)
}

// Intermediate creates a CA that a has signed. The certificates that it issues include their chain.
func (a *Authority) Intermediate(t testing.TB, name string) *Authority {
	t.Helper()
	made := newAuthority(t, name, a)
	made.chain = slices.Concat(made.PEM, a.chain)
	return made
}

// newAuthority creates a CA, which is self-signed if parent is nil.
func newAuthority(t testing.TB, name string, parent *Authority) *Authority {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber:          serial(t),
		Subject:               pkix.Name{CommonName: name},
		NotBefore:             time.Now().Add(-24 * time.Hour),
		NotAfter:              time.Now().Add(2 * lifetime),
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	if parent == nil {
		parent = &Authority{cert: template, key: key}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent.cert, key.Public(), parent.key)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return &Authority{PEM: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), cert: cert, key: key}
}

// Pool returns a pool containing only this CA.
func (a *Authority) Pool() *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(a.cert)
	return pool
}

// Issue signs a certificate for the given IP addresses, host names and URIs. It is valid for 90 days, for
// servers and clients.
func (a *Authority) Issue(t testing.TB, names ...string) Pair {
	t.Helper()
	return a.IssueUntil(t, time.Now().Add(lifetime), names...)
}

// IssueUntil is like Issue with an explicit expiry, which may be up to one day in the past.
func (a *Authority) IssueUntil(t testing.TB, end time.Time, names ...string) Pair {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return a.issue(t, key, end, names)
}

// IssueRSA is like Issue with an RSA key.
func (a *Authority) IssueRSA(t testing.TB, names ...string) Pair {
	t.Helper()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	return a.issue(t, key, time.Now().Add(lifetime), names)
}

func (a *Authority) issue(t testing.TB, key crypto.Signer, end time.Time, names []string) Pair {
	t.Helper()
	template := &x509.Certificate{
		SerialNumber: serial(t),
		Subject:      pkix.Name{CommonName: "test certificate"},
		NotBefore:    time.Now().Add(-24 * time.Hour),
		NotAfter:     end,
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	for _, name := range names {
		if ip := net.ParseIP(name); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else if u, err := url.Parse(name); err == nil && u.Host != "" {
			template.URIs = append(template.URIs, u)
		} else {
			template.DNSNames = append(template.DNSNames, name)
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, key.Public(), a.key)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	pair := Pair{
		ChainPEM: append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), a.chain...),
		KeyPEM:   pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}),
	}
	if pair.TLS, err = tls.X509KeyPair(pair.ChainPEM, pair.KeyPEM); err != nil {
		t.Fatal(err)
	}
	return pair
}

// Revoke returns a PEM CRL that lists the given certificates and is valid until end.
func (a *Authority) Revoke(t testing.TB, end time.Time, pairs ...Pair) []byte {
	t.Helper()
	list := &x509.RevocationList{Number: serial(t), ThisUpdate: end.Add(-lifetime), NextUpdate: end}
	for _, p := range pairs {
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries,
			x509.RevocationListEntry{SerialNumber: p.TLS.Leaf.SerialNumber, RevocationTime: list.ThisUpdate})
	}
	der, err := x509.CreateRevocationList(rand.Reader, list, a.cert, a.key)
	if err != nil {
		t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der})
}

func serial(t testing.TB) *big.Int {
	t.Helper()
	n, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 120))
	if err != nil {
		t.Fatal(err)
	}
	return n
}
