// Package preshared implements pre-shared tokens: secrets that a user chooses before the cluster exists, so that one file
// can be given to every control and node.
//
// A token that control creates ends with the hash of the cluster's certificate authority, by which a new member recognizes
// the cluster. A pre-shared token cannot: there is no authority yet. So both sides of a TLS connection first prove that they
// know the token ([Token.Verify], [Prove]). The control then sends the authority's hash, and [Token.Pinned] makes an
// ordinary token of the two. Everything after that, such as limits and revocation, is the same for all tokens.
//
// The proofs are MACs over the connection's exporter value (RFC 9266), so they are worthless over any other connection, and
// someone in the middle, who has two connections, cannot pass them on. A MAC allows to guess the secret offline. That is
// hopeless for 32 random bytes, and [Parse] rejects shorter ones, so no password-authenticated key exchange is needed.
//
// The package does not store tokens and does not decide who is admitted.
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

// Kind is what a token admits.
type Kind string

// The kinds of tokens.
const (
	Join    Kind = "join"    // nodes
	Control Kind = "control" // further controls
)

// prefixes are the first fields of the tokens that control creates.
var prefixes = map[Kind]string{Join: "psj1", Control: "psc1"}

// Token is a pre-shared token. Different secrets are derived for the two kinds.
type Token struct {
	// ID names the token in lists and logs. It is not secret.
	ID string
	// Secret is the secret of the ordinary token, of which control stores the SHA-256.
	Secret [32]byte
	// Issued means that a control has created the token, for a cluster that exists.
	Issued bool

	kind   Kind
	source [32]byte // the SHA-256 of the user's secret
}

const (
	minBytes = 32
	// minDistinct rejects secrets such as 32 zeros. Of 32 random bytes, about 30 are distinct, and practically never less than 16.
	minDistinct = 16
)

const advice = "create one with: openssl rand -hex 32"

// Clean returns the text of a token file without what editors and shells add: a byte order mark, UTF-16, line ends, quotes.
func Clean(data []byte) string {
	if bytes.HasPrefix(data, []byte{0xff, 0xfe}) || bytes.HasPrefix(data, []byte{0xfe, 0xff}) {
		data = bytes.ReplaceAll(data[2:], []byte{0}, nil) // UTF-16, as PowerShell writes it; a token is ASCII
	}
	text := strings.TrimPrefix(string(data), "\ufeff")
	return strings.Trim(strings.TrimSpace(text), `"'`)
}

// IsPinned reports whether a text looks like a token that control created, and not like a pre-shared one.
func IsPinned(text string) bool { return strings.Contains(text, ".") }

// ParseAny is Parse that also reads a token that a control has created.
func ParseAny(kind Kind, text string) (Token, error) {
	if text = Clean([]byte(text)); !IsPinned(text) {
		return Parse(kind, text)
	}
	fields := strings.Split(text, ".")
	if len(fields) != 4 || fields[0] != prefixes[kind] {
		return Token{}, fmt.Errorf("this is not a whole %s token", kind)
	}
	secret, err := base64.RawURLEncoding.DecodeString(fields[2])
	t := Token{ID: fields[1], Issued: true, kind: kind, source: sha256.Sum256(secret)}
	if err != nil || copy(t.Secret[:], secret) != minBytes {
		return Token{}, fmt.Errorf("the %s token is damaged", kind)
	}
	return t, nil
}

// Parse reads a pre-shared token from the content of a file: at least 32 random bytes in hexadecimal or base64.
func Parse(kind Kind, text string) (Token, error) {
	text = strings.Join(strings.Fields(Clean([]byte(text))), "") // base64 may have several lines
	secret, err := hex.DecodeString(text)
	if err != nil {
		unpadded := strings.NewReplacer("-", "+", "_", "/").Replace(strings.TrimRight(text, "="))
		secret, err = base64.RawStdEncoding.DecodeString(unpadded)
	}
	switch {
	case err != nil:
		return Token{}, fmt.Errorf("a token that is chosen beforehand must be random bytes in hexadecimal or base64; %s", advice)
	case len(secret) < minBytes:
		return Token{}, fmt.Errorf("the token has %d bytes, and a token that is chosen beforehand needs %d random bytes, so that it cannot be guessed; %s", len(secret), minBytes, advice)
	case !isRandom(secret):
		return Token{}, fmt.Errorf("the token repeats a few bytes and could be guessed; %s", advice)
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

// SameSource reports whether two tokens, also of different kinds, were made from one secret.
func (t Token) SameSource(other Token) bool { return t.source == other.source }

// Pinned returns the ordinary token for the cluster whose authority's certificate has this SHA-256.
func (t Token) Pinned(authority []byte) string {
	return strings.Join([]string{
		prefixes[t.kind], t.ID, base64.RawURLEncoding.EncodeToString(t.Secret[:]), hex.EncodeToString(authority),
	}, ".")
}

// Hash returns the SHA-256 of the secret. It is the key of the proofs, because control stores nothing else of a token. It
// does not admit its holder: for that, the secret itself must be sent.
func (t Token) Hash() [32]byte { return sha256.Sum256(t.Secret[:]) }

// ErrNotProved means that the peer does not know the token.
var ErrNotProved = errors.New("the token does not belong to this cluster, or was revoked")

// Prove checks a client's proof and returns the server's. hash is the SHA-256 of the token's secret. A client without a valid
// proof gets nothing, so strangers cannot collect material for guesses. It fails with [ErrNotProved].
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

// The sides make the two proofs differ, so that none can be sent back to its sender.
const (
	clientSide = "pyserve client"
	serverSide = "pyserve server"
)

func mac(key [32]byte, connection tls.ConnectionState, side string) ([]byte, error) {
	binding, err := connection.ExportKeyingMaterial("EXPORTER-Channel-Binding", nil, 32) // RFC 9266, section 2
	if err != nil {
		return nil, fmt.Errorf("bind the token to the connection: %w", err)
	}
	m := hmac.New(sha256.New, key[:])
	m.Write([]byte(side))
	m.Write(binding)
	return m.Sum(nil), nil
}
