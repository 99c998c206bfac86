package store

import (
	"context"
	"errors"
	"fmt"
	"path"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// Token is the record of a token. The token cannot be derived from it.
type Token struct {
	ID   string
	Kind string
	// Hash is the SHA-256 of its secret.
	Hash    [32]byte
	Created time.Time
	// Expires is when the token expires; zero means never.
	Expires time.Time
	// MaxUses is how many times the token may be used, 0 for no limit. Uses counts its uses.
	MaxUses, Uses uint64
	// Pattern restricts the names that may use the token, in the syntax of [path.Match]. Empty: any name.
	Pattern string
	// Author is the operator who created it.
	Author string
}

// Reasons why a token is not accepted.
var (
	// ErrTokenNotFound means that the token does not exist or was revoked.
	ErrTokenNotFound = errors.New("there is no such token; it may have been revoked")
	// ErrTokenExpired means that the token has expired.
	ErrTokenExpired = errors.New("the token has expired")
	// ErrTokenExhausted means that the token has reached its maximum number of uses.
	ErrTokenExhausted = errors.New("the token is used up")
	// ErrTokenName means that the token does not match the name.
	ErrTokenName = errors.New("the token is not for this name")
	// ErrTokenKind means that the token is for another purpose.
	ErrTokenKind = errors.New("the token is of another kind")
)

// expiredTokenRetention is how long an expired token is kept, so that its users get ErrTokenExpired rather than
// ErrTokenNotFound.
const expiredTokenRetention = 7 * 24 * time.Hour

// Validate checks whether the token may be used for this name at this time. It fails with the errors above.
func (t *Token) Validate(kind, name string, at time.Time) error {
	if t.Kind != kind {
		return ErrTokenKind
	}
	if !t.Expires.IsZero() && !at.Before(t.Expires) {
		return fmt.Errorf("%w: it was good until %s", ErrTokenExpired, t.Expires.UTC().Format(time.RFC3339))
	}
	if t.MaxUses > 0 && t.Uses >= t.MaxUses {
		return fmt.Errorf("%w: it was for %d", ErrTokenExhausted, t.MaxUses)
	}
	if t.Pattern == "" {
		return nil
	}
	if fits, err := path.Match(t.Pattern, name); err != nil || !fits {
		return fmt.Errorf("%w: it is for names like %s, not for %.80q", ErrTokenName, t.Pattern, name)
	}
	return nil
}

// CheckTokenPattern checks that a pattern is valid.
func CheckTokenPattern(pattern string) error {
	if len(pattern) > maxNameBytes {
		return fmt.Errorf("a pattern of names has at most %d bytes", maxNameBytes)
	}
	if _, err := path.Match(pattern, ""); err != nil {
		return fmt.Errorf("the pattern %q cannot be read: %w", pattern, err)
	}
	return nil
}

func (t *Token) toProto() *storev1.Token {
	m := &storev1.Token{
		Id: t.ID, Kind: t.Kind, Hash: t.Hash[:], Created: timestamppb.New(t.Created),
		MaxUses: t.MaxUses, Uses: t.Uses, Pattern: t.Pattern, Author: t.Author,
	}
	if !t.Expires.IsZero() {
		m.Expires = timestamppb.New(t.Expires)
	}
	return m
}

func tokenFrom(m *storev1.Token) (t Token, err error) {
	t = Token{
		ID: m.GetId(), Kind: m.GetKind(), MaxUses: m.GetMaxUses(), Uses: m.GetUses(), Pattern: m.GetPattern(), Author: m.GetAuthor(),
	}
	if t.Hash, err = hashFrom(m.GetHash()); err != nil {
		return Token{}, fmt.Errorf("the token's hash: %w", err)
	}
	if t.Created, err = timeFrom(m.GetCreated()); err != nil {
		return Token{}, err
	}
	if m.GetExpires() != nil {
		if t.Expires, err = timeFrom(m.GetExpires()); err != nil {
			return Token{}, err
		}
	}
	if len(t.Author) > maxNameBytes {
		return Token{}, fmt.Errorf("the name of the token's author is longer than %d bytes", maxNameBytes)
	}
	return t, errors.Join(checkName("the token's id", t.ID), checkName("the token's kind", t.Kind), CheckTokenPattern(t.Pattern))
}

// putToken stores a token and removes those that expired longer than expiredTokenRetention before.
func (s *state) putToken(t Token) error {
	if err := put(s.tokens, t.ID, t); err != nil {
		return err
	}
	for id, old := range s.tokens {
		if !old.Expires.IsZero() && t.Created.After(old.Expires.Add(expiredTokenRetention)) {
			delete(s.tokens, id)
		}
	}
	return nil
}

func (s *state) removeToken(c *storev1.RemoveToken) error {
	if _, known := s.tokens[c.GetId()]; !known {
		return ErrTokenNotFound
	}
	delete(s.tokens, c.GetId())
	return nil
}

// useToken counts a use and enrols the node, in one command: of two nodes that use a single-use token at once, only one
// is admitted.
func (s *state) useToken(c *storev1.UseToken) error {
	at, err := timeFrom(c.GetAt())
	if err != nil {
		return err
	}
	newcomer, err := nodeFrom(&storev1.Node{Name: c.GetName(), KeyHash: c.GetKeyHash(), Enrolled: c.GetAt(), Token: c.GetId()})
	if err != nil {
		return err
	}
	t, known := s.tokens[c.GetId()]
	if !known {
		return ErrTokenNotFound
	}
	if known, ok := s.nodes[newcomer.Name]; ok && known.KeyHash == newcomer.KeyHash && known.Token == t.ID && t.Kind == c.GetKind() {
		return nil // a retry: the node did not get the first response
	}
	if err := t.Validate(c.GetKind(), newcomer.Name, at); err != nil {
		return err
	}
	if c.GetKind() == TokenForNodes {
		if err := put(s.nodes, newcomer.Name, newcomer); err != nil {
			return err
		}
	}
	t.Uses++
	s.tokens[t.ID] = t
	return nil
}

// TokenForNodes is the kind of token that enrols a node.
const TokenForNodes = "join"

// PutToken stores a token, replacing the one with the same id.
func (s *Store) PutToken(ctx context.Context, t Token) error {
	c := &storev1.Command{Action: &storev1.Command_PutToken{PutToken: &storev1.PutToken{Token: t.toProto()}}}
	if err := s.Replica.write(ctx, c); err != nil {
		return fmt.Errorf("store token %.80q: %w", t.ID, err)
	}
	return nil
}

// RemoveToken removes a token. It fails with [ErrTokenNotFound] if there is none.
func (s *Store) RemoveToken(ctx context.Context, id string) error {
	c := &storev1.Command{Action: &storev1.Command_RemoveToken{RemoveToken: &storev1.RemoveToken{Id: id}}}
	if err := s.Replica.write(ctx, c); err != nil {
		return fmt.Errorf("remove token %.80q: %w", id, err)
	}
	return nil
}

// UseToken counts a use of a token, whose secret the caller has checked. If the token is for nodes, it also enrols the
// node, replacing the one with the same name. Of two simultaneous uses of a single-use token, one fails. Retries with
// the same request id count as one use; a zero id means no retries. It fails with the errors of [Token.Validate] and with
// [ErrTokenNotFound].
func (s *Store) UseToken(ctx context.Context, id, kind string, n Node, request RequestID) error {
	c := &storev1.Command{Action: &storev1.Command_UseToken{UseToken: &storev1.UseToken{
		Id: id, Kind: kind, Name: n.Name, KeyHash: n.KeyHash[:], At: timestamppb.New(n.Enrolled),
	}}}
	if request != (RequestID{}) {
		c.RequestId = request[:]
	}
	if err := s.Replica.write(ctx, c); err != nil {
		return fmt.Errorf("admit %.80q with token %.80q: %w", n.Name, id, err)
	}
	return nil
}

// Tokens returns all stored tokens, ordered by id.
func (s *Store) Tokens() []Token {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	return sorted(s.machine.state.tokens)
}

// Token returns the token with this id.
func (s *Store) Token(id string) (Token, bool) {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	t, ok := s.machine.state.tokens[id]
	return t, ok
}
