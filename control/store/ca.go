package store

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// CA is a certificate authority with its private key. The store does not interpret either.
type CA struct {
	// Certificate is DER, Key is PKCS #8 in DER.
	Certificate, Key []byte
}

const (
	maxAuthorities    = 2
	maxAuthorityBytes = 16 << 10
)

func casFrom(all []*storev1.Authority) ([]CA, error) {
	if len(all) == 0 || len(all) > maxAuthorities {
		return nil, fmt.Errorf("a cluster has 1 to %d authorities, not %d", maxAuthorities, len(all))
	}
	var out []CA
	for _, m := range all {
		a := CA{m.GetCertificate(), m.GetKey()}
		if err := a.check(); err != nil {
			return nil, err
		}
		out = append(out, a)
	}
	return out, nil
}

func (a *CA) check() error {
	if len(a.Certificate) == 0 || len(a.Key) == 0 || len(a.Certificate)+len(a.Key) > maxAuthorityBytes {
		return errors.New("an authority has a certificate and a key, of 16 KiB together at most")
	}
	return nil
}

func (a *CA) toProto() *storev1.Authority {
	return &storev1.Authority{Certificate: a.Certificate, Key: a.Key}
}

// setCAs replaces the authorities if they are still those that the command expects.
func (s *state) setCAs(c *storev1.SetAuthorities) error {
	next, err := casFrom(c.GetAuthorities())
	if err != nil {
		return err
	}
	var current []byte
	if len(s.cas) > 0 {
		h := sha256.Sum256(s.cas[0].Certificate)
		current = h[:]
	}
	if !bytes.Equal(c.GetReplaces(), current) {
		return fmt.Errorf("%w: the cluster's authorities were changed meanwhile", ErrConflict)
	}
	s.cas = next
	return nil
}

// CAs returns the authorities that the cluster trusts, newest first. It returns none while the cluster uses its
// first authority. Do not modify them.
func (s *Store) CAs() []CA {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	return slices.Clone(s.machine.state.cas)
}

// SetCAs replaces the authorities that [Store.CAs] returned by next, newest first. It fails with
// [ErrConflict] if they have changed since.
func (s *Store) SetCAs(ctx context.Context, next, replaced []CA) error {
	m := &storev1.SetAuthorities{}
	for _, a := range next {
		m.Authorities = append(m.Authorities, a.toProto())
	}
	if len(replaced) > 0 {
		h := sha256.Sum256(replaced[0].Certificate)
		m.Replaces = h[:]
	}
	if err := s.Replica.write(ctx, &storev1.Command{Action: &storev1.Command_SetAuthorities{SetAuthorities: m}}); err != nil {
		return fmt.Errorf("change the cluster's authorities: %w", err)
	}
	return nil
}
