package certificates

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/config/model"
)

// Certificate is a parsed certificate and its private key. It is safe for concurrent use and shared between
// generations.
type Certificate struct {
	pair  tls.Certificate
	names []string // see model.CertificateNames
	// onlyScoped means that the certificate is served only for its scopes: not by its names, and not as the default.
	onlyScoped bool
	scopes     []*scope
	local      bool // issued by the local CA
	// identity is the hash of the certificate chain.
	identity [sha256.Size]byte
	// served caches the TLS config of the last handshake.
	served atomic.Pointer[served]
}

// Parse parses a PEM chain, leaf first, and its PEM key. Errors come from [tls.X509KeyPair], without the
// "tls: " prefix.
func Parse(chain, key []byte) (*Certificate, error) {
	pair, err := tls.X509KeyPair(chain, key)
	if err != nil {
		return nil, errors.New(strings.TrimPrefix(err.Error(), "tls: "))
	}
	c := &Certificate{pair: pair, names: model.CertificateNames(pair.Leaf)}
	hash := sha256.New()
	for _, der := range pair.Certificate {
		hash.Write(der) // DER is self-delimiting
	}
	hash.Sum(c.identity[:0])
	return c, nil
}

// Leaf returns the leaf certificate. The caller must not modify it.
func (c *Certificate) Leaf() *x509.Certificate { return c.pair.Leaf }

// IsLocal reports whether the cluster's local CA issued the certificate.
func (c *Certificate) IsLocal() bool { return c.local }

// isValidAt reports whether now is within the certificate's validity period.
func (c *Certificate) isValidAt(now time.Time) bool {
	return !now.Before(c.pair.Leaf.NotBefore) && !now.After(c.pair.Leaf.NotAfter)
}
