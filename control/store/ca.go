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

// CA is a CA certificate and its private key. Both are opaque to the store.
type CA struct {
	// Certificate is DER-encoded; Key is DER-encoded PKCS #8.
	Certificate, Key []byte
}

const (
	maxCAs     = 2
	maxCABytes = 16 << 10
)

func casFrom(all []*storev1.Authority) ([]CA, error) {
	if len(all) == 0 || len(all) > maxCAs {
		return nil, fmt.Errorf("cluster must have 1 to %d CAs, got %d", maxCAs, len(all))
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
	if len(a.Certificate) == 0 || len(a.Key) == 0 || len(a.Certificate)+len(a.Key) > maxCABytes {
		return errors.New("CA certificate and key must be non-empty and total at most 16 KiB")
	}
	return nil
}

func (a *CA) toProto() *storev1.Authority {
	return &storev1.Authority{Certificate: a.Certificate, Key: a.Key}
}

// setCAs replaces the CAs if they still match the command's precondition.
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
		return fmt.Errorf("%w: cluster CAs were changed concurrently", ErrConflict)
	}
	s.cas = next
	return nil
}

// CAs returns the trusted CAs, newest first, or nil until the first rotation. The caller must not modify
// them.
func (s *Store) CAs() []CA {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	return slices.Clone(s.machine.state.cas)
}

// SetCAs sets the CAs to next, newest first. It returns [ErrConflict] unless the stored CAs still equal
// replaced, the result of an earlier call to [Store.CAs].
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
		return fmt.Errorf("update cluster CAs: %w", err)
	}
	return nil
}
