package credentials

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rsa"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strings"
)

// TokenKey verifies JWT signatures. Exactly one of Public and Secret is set.
type TokenKey struct {
	// ID is the key's kid parameter. It may be empty.
	ID string
	// Algorithms lists the key's algorithms, such as "RS256" (RFC 7518 section 3.1).
	Algorithms []string
	// Public is a *rsa.PublicKey, *ecdsa.PublicKey or ed25519.PublicKey.
	Public crypto.PublicKey
	Secret []byte
}

// jwk is a JSON Web Key (RFC 7517) without private key parameters. Its encoding is part of the bundle digest.
type jwk struct {
	Kind       string   `json:"kty"`
	ID         string   `json:"kid,omitempty"`
	Use        string   `json:"use,omitempty"`
	Operations []string `json:"key_ops,omitempty"`
	Algorithm  string   `json:"alg,omitempty"`
	Curve      string   `json:"crv,omitempty"`
	X          string   `json:"x,omitempty"`
	Y          string   `json:"y,omitempty"`
	Modulus    string   `json:"n,omitempty"`
	Exponent   string   `json:"e,omitempty"`
	Secret     string   `json:"k,omitempty"`
}

const (
	maxTokenKeys = 100
	minRSABits   = 2048
	maxRSABits   = 8192 // bounds the verification time
)

var errNoKeySet = errors.New(`is not a key set: expected JSON such as ` +
	`{"keys": [{"kty": "RSA", "kid": "1", "n": "…", "e": "AQAB"}]}`)

// curves maps a crv parameter to its curve and algorithm.
var curves = map[string]struct {
	elliptic.Curve
	algorithm string
}{"P-256": {elliptic.P256(), "ES256"}, "P-384": {elliptic.P384(), "ES384"}, "P-521": {elliptic.P521(), "ES512"}}

// ParseTokenKeys parses a JSON Web Key Set, or one of the variants that splitKeySet accepts. It skips encryption
// keys and unknown key types (RFC 7517 section 5). If published is set, the key set is public, so ParseTokenKeys
// also skips invalid keys and HMAC secrets; a public secret would let anyone sign tokens. text is the normalized
// set without private keys. Error messages are phrased to be appended to the file name.
func ParseTokenKeys(file []byte, published bool) (keys []TokenKey, text []byte, err error) {
	entries, ok := splitKeySet(bytes.TrimPrefix(file, []byte("\uFEFF")))
	if !ok {
		return nil, nil, errNoKeySet
	}
	if len(entries) > maxTokenKeys {
		return nil, nil, fmt.Errorf("has too many keys: %d (limit %d)", len(entries), maxTokenKeys)
	}
	var normalized []jwk
	reason := errors.New("use RSA, EC or Ed25519 keys")
	for i, entry := range entries {
		var key TokenKey
		k, err := decodeJWK(entry)
		if err == nil && k.isForSignatures() {
			key, err = k.parse()
		}
		switch {
		case err != nil:
			if reason = fmt.Errorf("key %d %w", i+1, err); !published {
				return nil, nil, reason
			}
		case len(key.Algorithms) > 0 && (key.Secret == nil || !published):
			keys, normalized = append(keys, key), append(normalized, k)
		}
	}
	if len(keys) == 0 {
		return nil, nil, fmt.Errorf("has no usable signing key: %w", reason)
	}
	text, err = json.Marshal(map[string][]jwk{"keys": normalized})
	return keys, text, err
}

func (k *jwk) isForSignatures() bool {
	return (k.Use == "" || k.Use == "sig") &&
		(len(k.Operations) == 0 || slices.Contains(k.Operations, "verify") || slices.Contains(k.Operations, "sign"))
}

// parse converts k to a TokenKey. The result has no algorithms if the key type or alg is unsupported.
func (k *jwk) parse() (TokenKey, error) {
	key := TokenKey{ID: k.ID}
	switch curve := curves[k.Curve]; {
	case k.Kind == "RSA":
		n, e := number(k.Modulus), number(k.Exponent)
		if n == nil || e == nil || e.BitLen() > 31 || e.Int64() < 3 || e.Bit(0) == 0 {
			return key, errors.New("has an invalid modulus (n) or exponent (e)")
		}
		if bits := n.BitLen(); bits < minRSABits || bits > maxRSABits {
			return key, fmt.Errorf("has %d bits: expected %d to %d", bits, minRSABits, maxRSABits)
		}
		key.Public = &rsa.PublicKey{N: n, E: int(e.Int64())}
		key.Algorithms = []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512"}
	case k.Kind == "EC" && curve.Curve != nil:
		x, errX := decode(k.X)
		y, errY := decode(k.Y)
		if size := coordinateSize(curve); errX != nil || errY != nil || len(x) != size || len(y) != size {
			return key, errors.New("has an invalid x or y coordinate")
		}
		const uncompressed = 4 // SEC 1 section 2.3.4
		public, err := ecdsa.ParseUncompressedPublicKey(curve.Curve, slices.Concat([]byte{uncompressed}, x, y))
		if err != nil {
			return key, errors.New("is not a point on its curve")
		}
		key.Public, key.Algorithms = public, []string{curve.algorithm}
	case k.Kind == "OKP" && k.Curve == "Ed25519":
		x, err := decode(k.X)
		if err != nil || len(x) != ed25519.PublicKeySize {
			return key, errors.New("has an invalid x parameter")
		}
		key.Public, key.Algorithms = ed25519.PublicKey(x), []string{"EdDSA", "Ed25519"}
		if slices.Contains(key.Algorithms, k.Algorithm) {
			return key, nil // two names for one algorithm (RFC 9864)
		}
	case k.Kind == "oct":
		secret, err := decode(k.Secret)
		if err != nil || len(secret) < 32 { // RFC 7518 section 3.2
			return key, errors.New("has an invalid or short k parameter: an HMAC secret requires at least 32 bytes")
		}
		key.Secret, key.Algorithms = secret, []string{"HS256", "HS384", "HS512"}
	}
	if k.Algorithm != "" {
		key.Algorithms = slices.DeleteFunc(key.Algorithms, func(a string) bool { return a != k.Algorithm })
	}
	return key, nil
}

func coordinateSize(c elliptic.Curve) int { return (c.Params().BitSize + 7) / 8 }

// number decodes a base64url-encoded unsigned big-endian integer. It returns nil if the value is invalid, empty
// or too large.
func number(text string) *big.Int {
	data, err := decode(text)
	if err != nil || len(data) == 0 || len(data) > maxRSABits/8+1 {
		return nil
	}
	return new(big.Int).SetBytes(data)
}

// decode decodes base64url. Some issuers add padding, although RFC 7515 section 2 forbids it.
func decode(text string) ([]byte, error) {
	return base64.RawURLEncoding.DecodeString(strings.TrimRight(text, "="))
}
