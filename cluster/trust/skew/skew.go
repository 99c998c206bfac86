// Package skew verifies certificates on machines whose clocks differ. It does not decide who a peer may be: callers check
// names and roles.
//
// Authorities of a cluster issue certificates for immediate use only. One that is not valid yet therefore shows that a clock
// is or was wrong, for example before its first synchronization, and is accepted. One that has expired is accepted for
// [Tolerance].
package skew

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"time"
)

// Tolerance is by how much the clocks of two machines may differ.
const Tolerance = 5 * time.Minute

// VerifyAt returns the time at which to verify a certificate: now, or the closest time at which the certificate is valid if
// that is tolerated. The same applies to the start of its issuers' validity.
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

// Verify verifies the chain that a peer has sent. name is the DNS name of a server, or "" for a client. now is nil for
// time.Now.
func Verify(sent []*x509.Certificate, roots *x509.CertPool, name string, usage x509.ExtKeyUsage, now func() time.Time) error {
	if len(sent) == 0 {
		return errors.New("the peer sent no certificate")
	}
	if now == nil {
		now = time.Now
	}
	intermediates := x509.NewCertPool()
	for _, c := range sent[1:] {
		intermediates.AddCert(c)
	}
	_, err := sent[0].Verify(x509.VerifyOptions{
		Roots: roots, Intermediates: intermediates, DNSName: name, CurrentTime: VerifyAt(now(), sent[0], sent[1:]...), KeyUsages: []x509.ExtKeyUsage{usage},
	})
	if err != nil {
		return &tls.CertificateVerificationError{UnverifiedCertificates: sent, Err: err}
	}
	return nil
}

// Client makes a client's configuration use [Verify] for RootCAs and ServerName, before its own VerifyConnection. It returns
// c.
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
