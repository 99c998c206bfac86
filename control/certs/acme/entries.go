package acme

import (
	"bytes"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// Store key prefixes. Each is followed by a host name, except accountPrefix, which is followed by a hash that
// identifies the CA.
const (
	CertificatePrefix = "certificate/"
	ChallengePrefix   = "challenge/"
	accountPrefix     = "acme/account/"
	orderPrefix       = "acme/order/"
)

// entry is a store entry with its last known value. Writes compare and swap against that value, so a deposed
// leader cannot overwrite newer state.
type entry struct {
	store  Store
	key    string
	stored []byte
}

func (e *Engine) entry(key string) *entry {
	return &entry{e.options.Store, key, e.options.Store.Get(key)}
}

// read decodes the entry and reports whether it exists.
func (e *entry) read(into proto.Message) (found bool, err error) {
	if e.stored == nil {
		return false, nil
	}
	if err := proto.Unmarshal(e.stored, into); err != nil {
		return false, fmt.Errorf("corrupt store entry %s: %w", e.key, err)
	}
	return true, nil
}

// write stores m, or removes the entry if m is nil.
func (e *entry) write(ctx context.Context, m proto.Message) error {
	var value []byte
	if m != nil {
		var err error
		if value, err = proto.Marshal(m); err != nil {
			return err
		}
	}
	if bytes.Equal(value, e.stored) {
		return nil
	}
	if err := e.store.Put(ctx, e.key, value, e.stored); err != nil {
		return &storeError{err}
	}
	e.stored = value
	return nil
}

// storeError is a failure of the cluster's store, as opposed to the CA.
type storeError struct{ cause error }

func (e *storeError) Error() string { return e.cause.Error() }
func (e *storeError) Unwrap() error { return e.cause }

// newKey returns a new P-256 key in PKCS #8 DER form.
func newKey() ([]byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	return x509.MarshalPKCS8PrivateKey(key)
}

func parseKey(der []byte) (crypto.Signer, error) {
	key, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		return nil, err
	}
	signer, ok := key.(crypto.Signer)
	if !ok {
		return nil, errors.New("not a signing key")
	}
	return signer, nil
}

// certificate is a decoded certificate entry.
type certificate struct {
	origin
	leaf    *x509.Certificate
	message *fleetv1.IssuedCertificate
}

// parseCertificate decodes a certificate entry. It returns nil if the entry is missing or corrupt.
func parseCertificate(stored []byte) *certificate {
	m := &fleetv1.IssuedCertificate{}
	if proto.Unmarshal(stored, m) != nil {
		return nil
	}
	leaf := model.ParseLeaf(m.GetChainPem())
	if leaf == nil {
		return nil
	}
	return &certificate{origin{m.GetDirectory(), m.GetConfiguredDirectory(), m.GetConfiguredProfile()}, leaf, m}
}

// origin records which CA issued a certificate, and under which settings.
type origin struct {
	issuer             string // a directory URL
	directory, profile string // the primary CA's settings at issuance
}

// isLegacy reports whether the certificate was stored by 0.2.0, which recorded only the issuer.
func (o origin) isLegacy() bool { return o.directory == "" }

// issuerIndex returns the issuer's index in cas, or -1 if it is no longer configured.
func (o origin) issuerIndex(cas []CA) int {
	return slices.IndexFunc(cas, func(ca CA) bool { return ca.Directory == o.issuer })
}

// isOutdated reports whether the certificate must be replaced because the directory or profile has changed.
func (o origin) isOutdated(cas []CA) bool {
	return o.issuerIndex(cas) < 0 || !o.isLegacy() && (o.directory != cas[0].Directory || o.profile != cas[0].Profile)
}
