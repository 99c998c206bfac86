// Package certificates selects the certificate for each TLS handshake by SNI, and lets clients resume
// sessions on any node. It does not obtain certificates: they arrive in the bundle or are issued by the
// control node.
//
// Call [NewStore] once. For each generation, call [Parse] on new certificates, then [NewIndex] and
// [Store.Selector]. [Selector.Config] returns the TLS config for connections.
package certificates

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pyserve/pyserve/node/challenge"
)

// Store holds the state that outlives generations: issued certificates and session ticket keys. It is safe
// for concurrent use.
type Store struct {
	// Challenges answers ACME validation requests.
	Challenges challenge.Set

	tickets *tickets
	issued  atomic.Pointer[issued]
	mu      sync.Mutex // serializes SetIssued
}

// issued holds the certificates issued by the control node.
type issued struct {
	pairs       []issuedPair
	acme, local issuedSet
}

// issuedSet holds the certificates from one source.
type issuedSet struct {
	index *Index
	// fallback is the certificate whose name sorts first, so that all nodes make the same choice. A certificate
	// for an IP address has no name. It is nil if there are no certificates.
	fallback *Certificate
}

type issuedPair struct {
	Pair
	certificate *Certificate
}

// Pair is a PEM certificate chain, leaf first, and its PEM private key.
type Pair struct {
	Chain, Key []byte
	Local      bool // issued by the local CA
}

// NewStore returns an empty store. Until SetSecrets, its session tickets are valid only in this process.
func NewStore() *Store {
	s := &Store{tickets: newTickets()}
	s.issued.Store(&issued{})
	return s
}

// SetSecrets sets the cluster-wide session ticket secrets. New tickets use the first secret; tickets issued
// under any of the secrets are accepted. An empty list is ignored.
func (s *Store) SetSecrets(shared [][]byte) {
	if len(shared) > 0 {
		s.tickets.set(shared)
	}
}

// QUICKeys returns the keys for QUIC stateless resets and address tokens. They are the same on all nodes that
// share the secrets.
func (s *Store) QUICKeys() (reset, token [sha256.Size]byte) { return s.tickets.quicKeys() }

// SetIssued replaces the issued certificates, effective from the next handshake. Only new certificates are
// parsed. Invalid ones are skipped and reported in the error.
func (s *Store) SetIssued(pairs []Pair) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	parsed := make(map[string]issuedPair, len(pairs)) // by key, which is much shorter than the chain
	for _, p := range s.issued.Load().pairs {
		parsed[string(p.Key)] = p
	}
	var next []issuedPair
	var problems []error
	for i, pair := range pairs {
		known, ok := parsed[string(pair.Key)]
		if !ok || !bytes.Equal(known.Chain, pair.Chain) {
			certificate, err := Parse(pair.Chain, pair.Key)
			if err != nil {
				problems = append(problems, fmt.Errorf("issued certificate %d: %w", i+1, err))
				continue
			}
			certificate.local = pair.Local
			known = issuedPair{pair, certificate}
		}
		next = append(next, known)
	}
	s.issued.Store(newIssued(next))
	return errors.Join(problems...)
}

// Issued returns the issued certificates.
func (s *Store) Issued() (all []*Certificate) {
	for _, p := range s.issued.Load().pairs {
		all = append(all, p.certificate)
	}
	return all
}

func newIssued(pairs []issuedPair) *issued {
	var acme, local []*Certificate
	for _, p := range pairs {
		if p.Local {
			local = append(local, p.certificate)
		} else {
			acme = append(acme, p.certificate)
		}
	}
	return &issued{pairs: pairs, acme: newIssuedSet(acme), local: newIssuedSet(local)}
}

func newIssuedSet(all []*Certificate) issuedSet {
	set := issuedSet{index: NewIndex(all)}
	if len(all) > 0 {
		set.fallback = slices.MinFunc(all, func(a, b *Certificate) int {
			return cmp.Or(slices.Compare(a.names, b.names), compare(a, b))
		})
	}
	return set
}
