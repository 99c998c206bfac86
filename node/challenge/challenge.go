// Package challenge answers ACME http-01 (RFC 8555) and tls-alpn-01 (RFC 8737) challenges. The control node
// supplies the pending challenges, package proxy passes in request paths, and package certificates passes in
// handshakes.
package challenge

import (
	"bytes"
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"fmt"
	"math/big"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/config/model"
)

// Supported challenge types.
const (
	HTTP01    = "http-01"
	TLSALPN01 = "tls-alpn-01"
)

// Protocol is the only ALPN protocol offered in a tls-alpn-01 validation. The connection is closed after the
// handshake.
const Protocol = "acme-tls/1"

// path is the URL path prefix of http-01 challenges.
const path = "/.well-known/acme-challenge/"

// Challenge is a pending ACME challenge.
type Challenge struct {
	Host             string
	Type             string
	Token            string // http-01 only
	KeyAuthorization string
}

// Set holds a node's pending challenges. The zero value is empty. It is safe for concurrent use.
type Set struct {
	open atomic.Pointer[open] // nil if empty, so the common case is a single load
}

// open is an immutable snapshot of the pending challenges.
type open struct {
	responses map[string][]byte // key authorizations by token
	handshake map[string]certificate
}

// certificate is the tls-alpn-01 response for one host.
type certificate struct {
	keyAuthorization string
	config           *tls.Config
}

// Replace replaces all challenges. Invalid ones are skipped and reported in the error.
func (s *Set) Replace(all []Challenge) error {
	next, before := open{map[string][]byte{}, map[string]certificate{}}, s.open.Load()
	var problems []error
	for _, c := range all {
		if err := next.add(c, before); err != nil {
			problems = append(problems, fmt.Errorf("challenge for %.80q: %w", c.Host, err))
		}
	}
	if len(next.responses)+len(next.handshake) == 0 {
		s.open.Store(nil)
	} else {
		s.open.Store(&next)
	}
	return errors.Join(problems...)
}

func (o *open) add(c Challenge, before *open) error {
	switch {
	case c.KeyAuthorization == "":
		return errors.New("missing key authorization")
	case c.Type == HTTP01 && c.Token == "":
		return errors.New("missing token")
	case c.Type == HTTP01:
		o.responses[c.Token] = []byte(c.KeyAuthorization)
		return nil
	case c.Type != TLSALPN01:
		return fmt.Errorf("unsupported type %.80q", c.Type)
	}
	host := strings.ToLower(c.Host)
	if before != nil && before.handshake[host].keyAuthorization == c.KeyAuthorization {
		o.handshake[host] = before.handshake[host]
		return nil
	}
	config, err := newConfig(host, c.KeyAuthorization)
	if err == nil {
		o.handshake[host] = certificate{c.KeyAuthorization, config}
	}
	return err
}

// Response returns the response body for a request path, or nil if it matches no pending http-01 challenge.
// The caller must not modify it.
func (s *Set) Response(requested []byte) []byte {
	o := s.open.Load()
	if o == nil {
		return nil
	}
	token, ok := bytes.CutPrefix(requested, []byte(path))
	if !ok {
		return nil
	}
	return o.responses[string(token)]
}

// Config returns the TLS config for a tls-alpn-01 handshake, or nil for any other handshake.
func (s *Set) Config(hello *tls.ClientHelloInfo) *tls.Config {
	o := s.open.Load()
	if o == nil || len(hello.SupportedProtos) != 1 || hello.SupportedProtos[0] != Protocol {
		return nil
	}
	return cmp.Or(o.handshake[strings.ToLower(hello.ServerName)].config, o.handshake[model.PrecheckHost].config)
}

// identifier is the OID of the acmeIdentifier extension (RFC 8737 section 6.1).
var identifier = asn1.ObjectIdentifier{1, 3, 6, 1, 5, 5, 7, 1, 31}

// The validity period of a tls-alpn-01 certificate is irrelevant to validation. It is fixed because the node's
// clock may be wrong.
var (
	notBefore = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)
	notAfter  = time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC)
)

// newConfig returns a TLS config with the self-signed validation certificate for host (RFC 8737 section 3).
func newConfig(host, keyAuthorization string) (*tls.Config, error) {
	digest := sha256.Sum256([]byte(keyAuthorization))
	value, err := asn1.Marshal(digest[:])
	if err != nil {
		return nil, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "ACME challenge"}, DNSNames: []string{host},
		NotBefore: notBefore, NotAfter: notAfter,
		ExtraExtensions: []pkix.Extension{{Id: identifier, Critical: true, Value: value}},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS12, NextProtos: []string{Protocol}, SessionTicketsDisabled: true,
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}},
	}, nil
}
