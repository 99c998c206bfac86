package identity

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// TokenKind is what a token enrols. The zero value is none.
type TokenKind uint8

// The kinds of tokens.
const (
	// TokenJoin enrols a node.
	TokenJoin TokenKind = iota + 1
	// TokenControl enrols another control.
	TokenControl
)

var (
	tokenKindNames = [...]string{TokenJoin: "join", TokenControl: "control"}
	tokenPrefixes  = [...]string{TokenJoin: "psj1", TokenControl: "psc1"}
)

// String returns the kind's name.
func (k TokenKind) String() string {
	if k == 0 || int(k) >= len(tokenKindNames) {
		return fmt.Sprintf("token kind %d", uint8(k))
	}
	return tokenKindNames[k]
}

// ParseTokenKind parses the result of String.
func ParseTokenKind(s string) (TokenKind, error) {
	for k, name := range tokenKindNames {
		if k > 0 && s == name {
			return TokenKind(k), nil
		}
	}
	return 0, fmt.Errorf("%.40q is not a kind of token", s)
}

// TokenRecord is what control stores about a token. The token cannot be derived from it.
type TokenRecord struct {
	ID   string
	Kind TokenKind
	// Hash is the SHA-256 of the secret's 32 bytes.
	Hash    [32]byte
	Created time.Time
}

// Reasons why a token is rejected.
var (
	ErrTokenMalformed = errors.New("the token is malformed: it must be the whole line of the join-token or control-token file")
	ErrTokenUnknown   = errors.New("the token does not belong to this cluster, or was revoked")
	ErrTokenKind      = errors.New("a join token enrols only nodes, and a control token only controls")
)

const (
	secretBytes = 32
	maxToken    = 256
)

// MaxTokenID is at least the length of a token's ID, and less than the length of a secret.
const MaxTokenID = 31

// NewToken creates a token, "PREFIX.ID.SECRET.PIN". PREFIX is psj1 for a node and psc1 for a control. PIN is the
// SHA-256 of the authority's certificate in hexadecimal, which lets the bearer recognize the right cluster.
func (a *CA) NewToken(kind TokenKind) (string, TokenRecord, error) {
	return a.newToken(kind, "")
}

// replacesSuffix ends the id of a token that can replace nodes. It is part of the id because controls of 0.1.0 would
// drop a field of the stored record that they do not know.
const replacesSuffix = "-replace"

// NewReplaceToken creates a token with which a node can take over the name of another node.
func (a *CA) NewReplaceToken() (string, TokenRecord, error) {
	return a.newToken(TokenJoin, replacesSuffix)
}

// TokenReplaces reports whether the token with this id was created by [CA.NewReplaceToken].
func TokenReplaces(id string) bool { return strings.HasSuffix(id, replacesSuffix) }

func (a *CA) newToken(kind TokenKind, suffix string) (string, TokenRecord, error) {
	if kind == 0 || int(kind) >= len(tokenPrefixes) {
		return "", TokenRecord{}, fmt.Errorf("there is no %s", kind)
	}
	id, secret := make([]byte, 6), make([]byte, secretBytes)
	rand.Read(id) // never fails: crypto/rand ends the process instead
	rand.Read(secret)
	record := TokenRecord{ID: hex.EncodeToString(id) + suffix, Kind: kind, Hash: sha256.Sum256(secret), Created: a.now().UTC()}
	pin := a.Hash()
	token := strings.Join([]string{
		tokenPrefixes[kind], record.ID, base64.RawURLEncoding.EncodeToString(secret), hex.EncodeToString(pin[:]),
	}, ".")
	return token, record, nil
}

// CheckToken checks a token of the wanted kind against the record that lookup returns for its id. It fails with
// [ErrTokenMalformed], [ErrTokenUnknown] or [ErrTokenKind]. The secret is compared in constant time.
func CheckToken(token string, want TokenKind, lookup func(id string) (TokenRecord, bool)) error {
	kind, id, secret, err := parseToken(token)
	if err != nil {
		return err
	}
	if kind != want {
		return ErrTokenKind
	}
	record, known := lookup(id)
	hash := sha256.Sum256(secret)
	same := subtle.ConstantTimeCompare(hash[:], record.Hash[:]) == 1
	switch {
	case !known || !same:
		return ErrTokenUnknown
	case record.Kind != want:
		return ErrTokenKind
	}
	return nil
}

// TokenID returns the id in a token, which is not secret, or "" for a malformed token.
func TokenID(token string) string {
	_, id, _, err := parseToken(strings.TrimSpace(token))
	if err != nil {
		return ""
	}
	return id
}

// HasPin reports whether a token is for a cluster with this authority. It does not check the secret.
func (a *CA) HasPin(token string) bool {
	_, pin, _ := strings.Cut(token, ".")
	pin = pin[strings.LastIndex(pin, ".")+1:]
	return slices.ContainsFunc(a.Certificates(), func(der []byte) bool {
		hash := sha256.Sum256(der)
		return pin == hex.EncodeToString(hash[:])
	})
}

func parseToken(token string) (kind TokenKind, id string, secret []byte, err error) {
	parts := strings.Split(token[:min(len(token), maxToken)], ".")
	if len(token) > maxToken || len(parts) != 4 {
		return 0, "", nil, ErrTokenMalformed
	}
	for k, prefix := range tokenPrefixes {
		if k > 0 && parts[0] == prefix {
			kind = TokenKind(k)
		}
	}
	secret, err = base64.RawURLEncoding.Strict().DecodeString(parts[2])
	pin, pinErr := hex.DecodeString(parts[3])
	if kind == 0 || parts[1] == "" || err != nil || len(secret) != secretBytes || pinErr != nil || len(pin) != sha256.Size {
		return 0, "", nil, ErrTokenMalformed
	}
	return kind, parts[1], secret, nil
}

// RecordOf returns the record of a token that the operator chose beforehand instead of [CA.NewToken].
func RecordOf(token string, want TokenKind, created time.Time) (TokenRecord, error) {
	kind, id, secret, err := parseToken(token)
	if err == nil && kind != want {
		err = ErrTokenKind
	}
	return TokenRecord{ID: id, Kind: kind, Hash: sha256.Sum256(secret), Created: created.UTC()}, err
}
