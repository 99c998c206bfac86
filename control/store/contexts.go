package store

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// Context records a certificate issued to an operator.
type Context struct {
	// KeyHash is the SHA-256 hash of the public key (SPKI, DER).
	KeyHash         [32]byte
	Name, Role      string
	Issued, Expires time.Time
	// Author is the operator who requested the certificate.
	Author string
}

// Revocation invalidates every certificate issued for Name at or before Until.
type Revocation struct {
	Name  string
	Until time.Time
	// Ends is when the last revoked certificate expires, after which the revocation can be dropped.
	Ends time.Time
}

func (c *Context) toProto() *storev1.Context {
	return &storev1.Context{
		KeyHash: c.KeyHash[:], Name: c.Name, Role: c.Role,
		Issued: timestamppb.New(c.Issued), Expires: timestamppb.New(c.Expires), Author: c.Author,
	}
}

func contextFrom(m *storev1.Context) (c Context, err error) {
	c = Context{Name: m.GetName(), Role: m.GetRole(), Author: m.GetAuthor()}
	var errIssued, errExpires error
	if c.KeyHash, err = hashFrom(m.GetKeyHash()); err != nil {
		return Context{}, fmt.Errorf("invalid context key hash: %w", err)
	}
	c.Issued, errIssued = timeFrom(m.GetIssued())
	c.Expires, errExpires = timeFrom(m.GetExpires())
	if len(c.Author) > maxNameBytes {
		return Context{}, fmt.Errorf("context author is longer than %d bytes", maxNameBytes)
	}
	return c, errors.Join(errIssued, errExpires, checkName("context name", c.Name), checkName("context role", c.Role))
}

func (r *Revocation) toProto() *storev1.Revocation {
	return &storev1.Revocation{Name: r.Name, Until: timestamppb.New(r.Until), Ends: timestamppb.New(r.Ends)}
}

func revocationFrom(m *storev1.Revocation) (r Revocation, err error) {
	r.Name = m.GetName()
	var errUntil, errEnds error
	r.Until, errUntil = timeFrom(m.GetUntil())
	r.Ends, errEnds = timeFrom(m.GetEnds())
	return r, errors.Join(errUntil, errEnds, checkName("context name", r.Name))
}

func (s *state) putContext(m *storev1.PutContext) error {
	c, err := contextFrom(m.GetContext())
	if err != nil {
		return err
	}
	if err := put(s.contexts, string(c.KeyHash[:]), c); err != nil {
		return err
	}
	s.dropExpiredContexts(c.Issued)
	return nil
}

// revokeContext stores a revocation. If the name is already revoked, the later revocation wins.
func (s *state) revokeContext(m *storev1.RevokeContext) error {
	r, err := revocationFrom(&storev1.Revocation{Name: m.GetName(), Until: m.GetUntil(), Ends: m.GetEnds()})
	if err != nil {
		return err
	}
	at, err := timeFrom(m.GetAt())
	if err != nil {
		return err
	}
	if old, known := s.revocations[r.Name]; known && old.Until.After(r.Until) {
		r.Until = old.Until
		r.Ends = later(r.Ends, old.Ends)
	}
	if err := put(s.revocations, r.Name, r); err != nil {
		return err
	}
	s.dropExpiredContexts(at)
	return nil
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// dropExpiredContexts drops expired contexts and revocations. The time is taken from the command, so that the
// result is deterministic.
func (s *state) dropExpiredContexts(at time.Time) {
	maps.DeleteFunc(s.contexts, func(_ string, c Context) bool { return c.Expires.Before(at) })
	maps.DeleteFunc(s.revocations, func(_ string, r Revocation) bool { return r.Ends.Before(at) })
}

// PutContext records a certificate issued to an operator.
func (s *Store) PutContext(ctx context.Context, c Context) error {
	m := &storev1.Command{Action: &storev1.Command_PutContext{PutContext: &storev1.PutContext{Context: c.toProto()}}}
	if err := s.Replica.write(ctx, m); err != nil {
		return fmt.Errorf("store context %.80q: %w", c.Name, err)
	}
	return nil
}

// RevokeContext stores a revocation, and drops contexts and revocations that have expired at the given time.
func (s *Store) RevokeContext(ctx context.Context, r Revocation, at time.Time) error {
	m := &storev1.Command{Action: &storev1.Command_RevokeContext{RevokeContext: &storev1.RevokeContext{
		Name: r.Name, Until: timestamppb.New(r.Until), Ends: timestamppb.New(r.Ends), At: timestamppb.New(at),
	}}}
	if err := s.Replica.write(ctx, m); err != nil {
		return fmt.Errorf("revoke context %.80q: %w", r.Name, err)
	}
	return nil
}

// Contexts returns the stored operator certificates, in no particular order.
func (s *Store) Contexts() []Context {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	return sorted(s.machine.state.contexts)
}

// Revocations returns all revocations, ordered by name.
func (s *Store) Revocations() []Revocation {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	return sorted(s.machine.state.revocations)
}

// Revocation returns the revocation for a name, if there is one.
func (s *Store) Revocation(name string) (Revocation, bool) {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	r, ok := s.machine.state.revocations[name]
	return r, ok
}
