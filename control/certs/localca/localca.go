// Package localca implements the CA of ssl.local_ca, which certifies private names. Package acme
// schedules its certificates, and package certs stores the CA.
package localca

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	caLifetime = 10 * 365 * 24 * time.Hour
	// leafLifetime leaves nodes at least 30 days without a control node.
	leafLifetime = 90 * 24 * time.Hour
	// backdate allows for clients with slow clocks.
	backdate = time.Hour
)

// Create returns a new CA for the built-in private names and domains. Users add it to their trust
// stores, so its name constraints are critical (RFC 5280 section 4.2.1.10).
func Create(domains []string, now time.Time) (*storev1.LocalCa, error) {
	key, keyDER, err := newKey()
	if err != nil {
		return nil, err
	}

	domains = slices.Concat(model.LocalDomains, domains)
	slices.Sort(domains)
	template := &x509.Certificate{
		// Trust stores look CAs up by name, so each needs a different one.
		Subject: pkix.Name{Organization: []string{"PyServe"},
			CommonName: "PyServe local CA " + rand.Text()[:8]},
		NotBefore: now.Add(-backdate),
		NotAfter:  now.Add(caLifetime),

		BasicConstraintsValid: true,
		IsCA:                  true,
		MaxPathLenZero:        true,
		KeyUsage:              x509.KeyUsageCertSign,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},

		PermittedDNSDomainsCritical: true,
		PermittedDNSDomains:         slices.Compact(domains),
	}
	for _, network := range model.LocalNetworks {
		template.PermittedIPRanges = append(template.PermittedIPRanges, &net.IPNet{
			IP: network.Addr().AsSlice(), Mask: net.CIDRMask(network.Bits(), network.Addr().BitLen()),
		})
	}

	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("create the local CA: %w", err)
	}
	return &storev1.LocalCa{Certificate: der, Key: keyDER}, nil
}

// CA is a decoded local CA. It is safe for concurrent use.
type CA struct {
	certificate *x509.Certificate
	key         crypto.PrivateKey
}

// Parse decodes an encoded [storev1.LocalCa].
func Parse(entry []byte) (*CA, error) {
	m := &storev1.LocalCa{}
	errEntry := proto.Unmarshal(entry, m)
	certificate, errCertificate := x509.ParseCertificate(m.GetCertificate())
	key, errKey := x509.ParsePKCS8PrivateKey(m.GetKey())
	if errors.Join(errEntry, errCertificate, errKey) != nil {
		return nil, errors.New("the stored local CA is corrupt: " + rotate)
	}
	return &CA{certificate, key}, nil
}

const rotate = "run pyservectl keys rotate local-ca, and import the new CA on the clients"

// PEM returns the CA's certificate.
func (ca *CA) PEM() []byte { return encode("CERTIFICATE", ca.certificate.Raw) }

// Name returns the CA's common name.
func (ca *CA) Name() string { return ca.certificate.Subject.CommonName }

// Issued reports whether the CA is the issuer of a certificate from the cluster's store.
func (ca *CA) Issued(leaf *x509.Certificate) bool {
	return bytes.Equal(leaf.AuthorityKeyId, ca.certificate.SubjectKeyId)
}

// Check returns an error if clients would reject a new certificate for name during its lifetime.
func (ca *CA) Check(name string, now time.Time) error {
	switch c := ca.certificate; {
	case !model.LocalCAPermits(c.PermittedDNSDomains, name):
		return errors.New("the local CA was created before the name's domain was added to ssl.local_ca.domains: " + rotate)
	case now.Before(c.NotBefore):
		return fmt.Errorf("the local CA is not valid before %s: correct the control node's clock, or %s",
			c.NotBefore.UTC().Format(time.RFC3339), rotate)
	case now.Add(leafLifetime).After(c.NotAfter):
		return fmt.Errorf("the local CA is valid only until %s: %s",
			c.NotAfter.UTC().Format(time.DateOnly), rotate)
	}
	return nil
}

// Issue returns a certificate with a new key for a host name, wildcard or IP address.
func (ca *CA) Issue(name string, now time.Time) (*fleetv1.IssuedCertificate, error) {
	if err := ca.Check(name, now); err != nil {
		return nil, err
	}
	key, keyDER, err := newKey()
	if err != nil {
		return nil, err
	}

	template := &x509.Certificate{
		// Without a common name, which some clients match against the DNS name constraints.
		Subject:   pkix.Name{Organization: []string{"PyServe"}},
		NotBefore: now.Add(-backdate),
		NotAfter:  now.Add(leafLifetime),

		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	if ip := net.ParseIP(name); ip != nil {
		template.IPAddresses = []net.IP{ip}
	} else {
		template.DNSNames = []string{name}
	}

	der, err := x509.CreateCertificate(rand.Reader, template, ca.certificate, key.Public(), ca.key)
	if err != nil {
		return nil, fmt.Errorf("sign a certificate for %s: %w", name, err)
	}
	return &fleetv1.IssuedCertificate{
		Names: template.DNSNames, ChainPem: encode("CERTIFICATE", der),
		KeyPem: encode("PRIVATE KEY", keyDER), Local: true,
	}, nil
}

// newKey returns a P-256 key and its PKCS #8 encoding.
func newKey() (*ecdsa.PrivateKey, []byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	return key, der, err
}

func encode(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}
