// Package preshared implements pre-shared tokens: secrets chosen before the cluster exists, so that the same
// file can be deployed to every machine.
//
// An issued token pins the cluster CA's hash, which lets a new member authenticate the cluster. A pre-shared
// token predates the CA, so both ends of a TLS connection first prove that they know it ([Token.Verify],
// [Prove]). The control node then sends the CA hash, and [Token.Pinned] combines the two into an ordinary
// token, with the usual limits and revocation.
//
// The proofs are MACs over the connection's exporter value (RFC 9266), so they cannot be replayed or relayed
// by a man in the middle. A MAC permits offline guessing, but that is infeasible for the 32 random bytes that
// [Parse] requires, so no password-authenticated key exchange is needed.
//
// The package neither stores tokens nor decides who is admitted.
package preshared

import (
	"bytes"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
)

// Kind is the type of member that a token admits.
type Kind string

// Token kinds.
const (
	Join    Kind = "join"    // nodes
	Control Kind = "control" // control nodes
)

// prefixes maps each token kind to the prefix of its issued tokens.
var prefixes = map[Kind]string{Join: "psj1", Control: "psc1"}

// Token is a pre-shared token. A different secret is derived for each token kind.
type Token struct {
	// ID identifies the token in lists and logs. It is not secret.
	ID string
	// Secret is the secret part of the equivalent issued token; see Pinned. Control nodes store only its SHA-256
	// hash.
	Secret [32]byte
	// Issued is set if an existing cluster issued the token.
	Issued bool

	kind   Kind
	source [32]byte // SHA-256 hash of the user's secret
}

const (
	minBytes = 32
	// minDistinct is the minimum number of distinct byte values, which rules out secrets such as 32 zeros. 32
	// random bytes have about 30 distinct values, and practically never fewer than 16.
	minDistinct = 16
)

const advice = "create one with: openssl rand -hex 32"

// Clean strips the artifacts that editors and shells add to a token file: byte order marks, UTF-16 encoding,
// whitespace and quotes.
func Clean(data []byte) string {
	if bytes.HasPrefix(data, []byte{0xff, 0xfe}) || bytes.HasPrefix(data, []byte{0xfe, 0xff}) {
		data = bytes.ReplaceAll(data[2:], []byte{0}, nil) // UTF-16, as written by PowerShell; tokens are ASCII
	}
	text := strings.TrimPrefix(string(data), "\ufeff")
	return strings.Trim(strings.TrimSpace(text), `"'`)
}

// IsPinned reports whether text looks like an issued token, which pins the cluster's CA, rather than a
// pre-shared token.
func IsPinned(text string) bool { return strings.Contains(text, ".") }

// ParseAny is like Parse, but also accepts an issued token.
func ParseAny(kind Kind, text string) (Token, error) {
	if text = Clean([]byte(text)); !IsPinned(text) {
		return Parse(kind, text)
	}
	fields := strings.Split(text, ".")
	if len(fields) != 4 || fields[0] != prefixes[kind] {
		return Token{}, fmt.Errorf("incomplete %s token", kind)
	}
	secret, err := base64.RawURLEncoding.DecodeString(fields[2])
	t := Token{ID: fields[1], Issued: true, kind: kind, source: sha256.Sum256(secret)}
	if err != nil || copy(t.Secret[:], secret) != minBytes {
		return Token{}, fmt.Errorf("malformed %s token", kind)
	}
	return t, nil
}

// Parse parses a pre-shared token: at least 32 random bytes in hexadecimal or base64.
func Parse(kind Kind, text string) (Token, error) {
	text = strings.Join(strings.Fields(Clean([]byte(text))), "") // base64 may be line-wrapped
	secret, err := hex.DecodeString(text)
	if err != nil {
		unpadded := strings.NewReplacer("-", "+", "_", "/").Replace(strings.TrimRight(text, "="))
		secret, err = base64.RawStdEncoding.DecodeString(unpadded)
	}
	switch {
	case err != nil:
		return Token{}, fmt.Errorf("pre-shared token must be random bytes in hexadecimal or base64; %s", advice)
	case len(secret) < minBytes:
		return Token{}, fmt.Errorf("pre-shared token too short: %d bytes, want %d random bytes; %s",
			len(secret), minBytes, advice)
	case !isRandom(secret):
		return Token{}, fmt.Errorf("pre-shared token has too few distinct bytes and could be guessed; %s", advice)
	}
	t := Token{kind: kind, source: sha256.Sum256(secret)}
	copy(t.Secret[:], derive(secret, string(kind)+" secret", len(t.Secret)))
	t.ID = hex.EncodeToString(derive(secret, string(kind)+" id", 6))
	return t, nil
}

func isRandom(secret []byte) bool {
	distinct := map[byte]bool{}
	for _, b := range secret {
		distinct[b] = true
	}
	return len(distinct) >= minDistinct
}

func derive(secret []byte, purpose string, size int) []byte {
	key, err := hkdf.Key(sha256.New, secret, nil, "pyserve pre-shared token: "+purpose, size)
	if err != nil {
		panic(err) // only if size is too large
	}
	return key
}

// SameSource reports whether two tokens, of any kind, derive from the same secret.
func (t Token) SameSource(other Token) bool { return t.source == other.source }

// Pinned returns t in the format of an issued token, given the SHA-256 hash of the cluster's CA certificate.
func (t Token) Pinned(authority []byte) string {
	return strings.Join([]string{
		prefixes[t.kind], t.ID, base64.RawURLEncoding.EncodeToString(t.Secret[:]), hex.EncodeToString(authority),
	}, ".")
}

// Hash returns the SHA-256 hash of the secret. It is the MAC key for the proofs, because control nodes store
// only the hash. The hash alone does not grant admission, which requires the secret.
func (t Token) Hash() [32]byte { return sha256.Sum256(t.Secret[:]) }

// ErrNotProved means that the peer does not know the token.
var ErrNotProved = errors.New("token does not belong to this cluster or was revoked")

// Prove verifies a client's proof and returns the server's proof, or [ErrNotProved]. hash is the SHA-256 hash
// of the token's secret. The client goes first, so that unauthenticated clients cannot collect material for
// offline guessing.
func Prove(hash [32]byte, connection tls.ConnectionState, proof []byte) ([]byte, error) {
	want, err := mac(hash, connection, clientSide)
	if err != nil {
		return nil, err
	}
	if !hmac.Equal(proof, want) {
		return nil, ErrNotProved
	}
	return mac(hash, connection, serverSide)
}

// Each side has a distinct label, which prevents reflecting a proof to its sender.
const (
	clientSide = "pyserve client"
	serverSide = "pyserve server"
)

func mac(key [32]byte, connection tls.ConnectionState, side string) ([]byte, error) {
	binding, err := connection.ExportKeyingMaterial("EXPORTER-Channel-Binding", nil, 32) // RFC 9266, section 2
	if err != nil {
		return nil, fmt.Errorf("cannot bind token to TLS connection: %w", err)
	}
	m := hmac.New(sha256.New, key[:])
	m.Write([]byte(side))
	m.Write(binding)
	return m.Sum(nil), nil
}
