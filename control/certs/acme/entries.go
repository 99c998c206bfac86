package acme

import (
	"bytes"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// The entries of the store. The last part of the key is the name that needs a certificate, for accounts a hash of the authority.
const (
	certificatePrefix = "certificate/"
	challengePrefix   = "challenge/"
	accountPrefix     = "acme/account/"
	orderPrefix       = "acme/order/"
)

// entry is an entry that one job changes. It remembers the stored value, so that a control which no longer leads changes nothing.
type entry struct {
	store  Store
	key    string
	stored []byte
}

func (e *Engine) entry(key string) *entry {
	return &entry{e.options.Store, key, e.options.Store.Get(key)}
}

// read decodes the entry and reports whether there is one.
func (e *entry) read(into proto.Message) (found bool, err error) {
	if e.stored == nil {
		return false, nil
	}
	if err := proto.Unmarshal(e.stored, into); err != nil {
		return false, fmt.Errorf("the stored entry %s cannot be read: %w", e.key, err)
	}
	return true, nil
}

// write stores m; nil removes the entry.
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

// storeError is a failure of this cluster's store, not of an authority.
type storeError struct{ cause error }

func (e *storeError) Error() string { return e.cause.Error() }
func (e *storeError) Unwrap() error { return e.cause }

// newKey returns a private key in its stored form.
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
		return nil, errors.New("it is not a key that signs")
	}
	return signer, nil
}

// leafOf returns the certificate of an entry and the directory of its authority, or nil if there is none that can be read.
func leafOf(stored []byte) (leaf *x509.Certificate, directory string) {
	var m fleetv1.IssuedCertificate
	if len(stored) == 0 || proto.Unmarshal(stored, &m) != nil {
		return nil, ""
	}
	block, _ := pem.Decode(m.GetChainPem())
	if block == nil {
		return nil, ""
	}
	leaf, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return nil, ""
	}
	return leaf, m.GetDirectory()
}
