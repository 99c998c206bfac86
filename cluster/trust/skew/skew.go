// Package skew verifies certificates while tolerating clock skew. Callers check names and roles.
//
// A cluster's CA issues certificates only for immediate use. A certificate that is not yet valid therefore
// indicates a wrong clock, such as one that has not been synchronized yet, and is accepted. An expired
// certificate is accepted for up to [Tolerance] after its expiry.
package skew

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"time"
)

// Tolerance is the maximum tolerated clock skew.
const Tolerance = 5 * time.Minute

// VerifyAt returns the time at which to verify c: now, or the nearest valid time if the skew is tolerable. The
// same tolerance applies to the issuers' NotBefore times.
func VerifyAt(now time.Time, c *x509.Certificate, issuers ...*x509.Certificate) time.Time {
	if now.After(c.NotAfter) && !now.After(c.NotAfter.Add(Tolerance)) {
		return c.NotAfter
	}
	if now.Before(c.NotBefore) {
		now = c.NotBefore
	}
	for _, issuer := range issuers {
		if now.Before(issuer.NotBefore) {
			now = issuer.NotBefore
		}
	}
	return now
}

// Verify verifies a peer's certificate chain. name is the server's DNS name, or "" for a client. If now is
// nil, time.Now is used.
func Verify(sent []*x509.Certificate, roots *x509.CertPool, name string, usage x509.ExtKeyUsage, now func() time.Time) error {
	if len(sent) == 0 {
		return errors.New("peer sent no certificate")
	}
	if now == nil {
		now = time.Now
	}
	intermediates := x509.NewCertPool()
	for _, c := range sent[1:] {
		intermediates.AddCert(c)
	}
	_, err := sent[0].Verify(x509.VerifyOptions{
		Roots: roots, Intermediates: intermediates, DNSName: name,
		CurrentTime: VerifyAt(now(), sent[0], sent[1:]...), KeyUsages: []x509.ExtKeyUsage{usage},
	})
	if err != nil {
		return &tls.CertificateVerificationError{UnverifiedCertificates: sent, Err: err}
	}
	return nil
}

// Client modifies c to verify RootCAs and ServerName with [Verify] before running its own VerifyConnection,
// and returns c.
func Client(c *tls.Config) *tls.Config {
	roots, name, now, more := c.RootCAs, c.ServerName, c.Time, c.VerifyConnection
	c.InsecureSkipVerify = true // replaced by Verify
	c.VerifyConnection = func(state tls.ConnectionState) error {
		if err := Verify(state.PeerCertificates, roots, name, x509.ExtKeyUsageServerAuth, now); err != nil || more == nil {
			return err
		}
		return more(state)
	}
	return c
}
