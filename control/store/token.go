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

// Token is the stored record of a token. It does not contain the secret.
type Token struct {
	ID   string
	Kind string
	// Hash is the SHA-256 hash of the secret.
	Hash    [32]byte
	Created time.Time
	// Expires is the expiry time. Zero means never.
	Expires time.Time
	// MaxUses is the use limit, or zero for no limit. Uses is the use count.
	MaxUses, Uses uint64
	// Pattern, if set, restricts the token to matching names; see [path.Match].
	Pattern string
	// Author is the operator who created the token.
	Author string
}

// Errors for a rejected token.
var (
	// ErrTokenNotFound means that the token does not exist or was revoked.
	ErrTokenNotFound = errors.New("no such token; it may have been revoked")
	// ErrTokenExpired means that the token has expired.
	ErrTokenExpired = errors.New("token has expired")
	// ErrTokenExhausted means that the token has reached its maximum number of uses.
	ErrTokenExhausted = errors.New("token has no uses left")
	// ErrTokenName means that the name does not match the token's pattern.
	ErrTokenName = errors.New("token not valid for this name")
	// ErrTokenKind means that the token is of the wrong kind.
	ErrTokenKind = errors.New("wrong token kind")
)

// expiredTokenRetention is how long an expired token is kept, so that clients get ErrTokenExpired rather than
// ErrTokenNotFound.
const expiredTokenRetention = 7 * 24 * time.Hour

// Validate checks that the token is valid for the given kind, name and time. It returns one of the ErrToken
// errors.
func (t *Token) Validate(kind, name string, at time.Time) error {
	if t.Kind != kind {
		return ErrTokenKind
	}
	if !t.Expires.IsZero() && !at.Before(t.Expires) {
		return fmt.Errorf("%w (valid until %s)", ErrTokenExpired, t.Expires.UTC().Format(time.RFC3339))
	}
	if t.MaxUses > 0 && t.Uses >= t.MaxUses {
		return fmt.Errorf("%w (limit %d)", ErrTokenExhausted, t.MaxUses)
	}
	if t.Pattern == "" {
		return nil
	}
	if fits, err := path.Match(t.Pattern, name); err != nil || !fits {
		return fmt.Errorf("%w: pattern %s does not match %.80q", ErrTokenName, t.Pattern, name)
	}
	return nil
}

// CheckTokenPattern checks that a pattern is valid.
func CheckTokenPattern(pattern string) error {
	if len(pattern) > maxNameBytes {
		return fmt.Errorf("name pattern must be at most %d bytes", maxNameBytes)
	}
	if _, err := path.Match(pattern, ""); err != nil {
		return fmt.Errorf("invalid pattern %q: %w", pattern, err)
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
		return Token{}, fmt.Errorf("token hash: %w", err)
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
		return Token{}, fmt.Errorf("token author is longer than %d bytes", maxNameBytes)
	}
	return t, errors.Join(checkName("token ID", t.ID), checkName("token kind", t.Kind), CheckTokenPattern(t.Pattern))
}

// putToken stores a token and prunes tokens that expired more than expiredTokenRetention ago.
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

// useToken counts a use and enrolls the node atomically, so that a single-use token admits only one of two
// racing nodes.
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
		return nil // a retry after a lost response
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

// TokenForNodes is the kind of token that enrolls a node.
const TokenForNodes = "join"

// PutToken stores a token, replacing any token with the same ID.
func (s *Store) PutToken(ctx context.Context, t Token) error {
	c := &storev1.Command{Action: &storev1.Command_PutToken{PutToken: &storev1.PutToken{Token: t.toProto()}}}
	if err := s.Replica.write(ctx, c); err != nil {
		return fmt.Errorf("store token %.80q: %w", t.ID, err)
	}
	return nil
}

// RemoveToken removes a token. It returns [ErrTokenNotFound] if the token does not exist.
func (s *Store) RemoveToken(ctx context.Context, id string) error {
	c := &storev1.Command{Action: &storev1.Command_RemoveToken{RemoveToken: &storev1.RemoveToken{Id: id}}}
	if err := s.Replica.write(ctx, c); err != nil {
		return fmt.Errorf("remove token %.80q: %w", id, err)
	}
	return nil
}

// UseToken atomically counts a use of a token whose secret the caller has verified. For a node token it also
// enrolls n, replacing any node with the same name. Retries with the same nonzero request ID count as one
// use. It may return [ErrTokenNotFound] or an error from [Token.Validate].
func (s *Store) UseToken(ctx context.Context, id, kind string, n Node, request RequestID) error {
	c := &storev1.Command{Action: &storev1.Command_UseToken{UseToken: &storev1.UseToken{
		Id: id, Kind: kind, Name: n.Name, KeyHash: n.KeyHash[:], At: timestamppb.New(n.Enrolled),
	}}}
	if request != (RequestID{}) {
		c.RequestId = request[:]
	}
	if err := s.Replica.write(ctx, c); err != nil {
		return fmt.Errorf("enroll %.80q with token %.80q: %w", n.Name, id, err)
	}
	return nil
}

// Tokens returns all stored tokens, sorted by ID.
func (s *Store) Tokens() []Token {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	return sorted(s.machine.state.tokens)
}

// Token returns the token with the given ID.
func (s *Store) Token(id string) (Token, bool) {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	t, ok := s.machine.state.tokens[id]
	return t, ok
}
