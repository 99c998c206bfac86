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

// Certificate is a parsed certificate with its private key. It is safe for concurrent use, and generations share it.
type Certificate struct {
	pair  tls.Certificate
	names []string // see config.CertificateNames
	// identity is the hash of the chain.
	identity [sha256.Size]byte
	// served is the configuration that the last handshake used.
	served atomic.Pointer[served]
}

// Parse reads a chain, the leaf first, and its key, both in PEM. The error is that of [tls.X509KeyPair] without its prefix.
func Parse(chain, key []byte) (*Certificate, error) {
	pair, err := tls.X509KeyPair(chain, key)
	if err != nil {
		return nil, errors.New(strings.TrimPrefix(err.Error(), "tls: "))
	}
	c := &Certificate{pair: pair, names: model.CertificateNames(pair.Leaf)}
	hash := sha256.New()
	for _, der := range pair.Certificate {
		hash.Write(der) // DER contains its length
	}
	hash.Sum(c.identity[:0])
	return c, nil
}

// Leaf returns the certificate itself. Do not change it.
func (c *Certificate) Leaf() *x509.Certificate { return c.pair.Leaf }

// isValidAt reports whether clients accept the certificate's dates.
func (c *Certificate) isValidAt(now time.Time) bool {
	return !now.Before(c.pair.Leaf.NotBefore) && !now.After(c.pair.Leaf.NotAfter)
}
