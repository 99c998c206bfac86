// Package certificates selects the certificate of each TLS handshake by the host name that the client sends (SNI), and lets clients
// resume their sessions at every node.
//
// It opens no connections (package listener does), and obtains no certificates: those from files come with the bundle, and control issues
// others.
//
// Order of calls: NewStore; then, for each generation, Parse the new certificates, NewIndex and Store.Selector. Selector.Config returns the
// configuration for connections.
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

	"github.com/pyserve/pyserve/node/downstream/challenge"
)

// Store has what outlives generations: the issued certificates and the keys of session tickets. It is safe for concurrent use.
type Store struct {
	// Challenges take the handshakes of authorities.
	Challenges challenge.Set

	tickets *tickets
	issued  atomic.Pointer[issued]
	mu      sync.Mutex // serializes SetIssued
}

// issued are the certificates that control has issued.
type issued struct {
	index *Index
	pairs []issuedPair
	// fallback is the certificate with the lowest name, so that all nodes use the same one. Nil: there is none.
	fallback *Certificate
}

type issuedPair struct {
	Pair
	certificate *Certificate
}

// Pair is a certificate chain, the leaf first, and its private key, both in PEM.
type Pair struct{ Chain, Key []byte }

// NewStore returns a store without issued certificates, whose session tickets only this process accepts.
func NewStore() *Store {
	s := &Store{tickets: newTickets()}
	s.issued.Store(&issued{})
	return s
}

// SetSecrets sets the secrets that all nodes share. New session tickets use the first one; those of all are accepted. Without secrets the
// current ones stay.
func (s *Store) SetSecrets(shared [][]byte) {
	if len(shared) > 0 {
		s.tickets.set(shared)
	}
}

// QUICKeys returns the keys for stateless resets and address tokens of QUIC, which all nodes with the same secrets have.
func (s *Store) QUICKeys() (reset, token [sha256.Size]byte) { return s.tickets.quicKeys() }

// SetIssued replaces all issued certificates. It parses only new ones. The next handshakes use them, without an apply. The error names
// the certificates that cannot be read; the others are used.
func (s *Store) SetIssued(pairs []Pair) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	parsed := make(map[string]issuedPair)
	for _, p := range s.issued.Load().pairs {
		parsed[string(p.Chain)] = p
	}
	var next []issuedPair
	var problems []error
	for i, pair := range pairs {
		known, ok := parsed[string(pair.Chain)]
		if !ok || !bytes.Equal(known.Key, pair.Key) {
			certificate, err := Parse(pair.Chain, pair.Key)
			if err != nil {
				problems = append(problems, fmt.Errorf("issued certificate %d: %w", i+1, err))
				continue
			}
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
	all := make([]*Certificate, len(pairs))
	for i, p := range pairs {
		all[i] = p.certificate
	}
	made := &issued{index: NewIndex(all), pairs: pairs}
	if len(all) > 0 {
		made.fallback = slices.MinFunc(all, func(a, b *Certificate) int { return cmp.Or(slices.Compare(a.names, b.names), compare(a, b)) })
	}
	return made
}
