package auth

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/rsa"
	_ "crypto/sha256" // for crypto.Hash
	_ "crypto/sha512"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"slices"

	"github.com/pyserve/pyserve/config/credentials"
)

// maxToken is the maximum length of a token, in bytes. A head can have one of 64 KiB, but no issuer needs that.
const maxToken = 16 << 10

// token is a signed token in the compact form (RFC 7515 section 7.1), whose signature is not checked yet.
type token struct {
	algorithm, keyID string
	claims           map[string]any
	signed           []byte // the part that the signature is for
	signature        []byte
}

var errNoToken = errors.New("it is not a signed token")

// parseToken reads a token. The claims must not be used before the signature was checked.
func parseToken(text []byte) (*token, error) {
	if len(text) > maxToken {
		return nil, fmt.Errorf("the token has %d bytes, and the limit is %d", len(text), maxToken)
	}
	parts := bytes.Split(text, []byte("."))
	if len(parts) != 3 {
		return nil, errNoToken
	}
	var decoded [3][]byte
	for i, part := range parts {
		var err error
		if decoded[i], err = base64.RawURLEncoding.Strict().AppendDecode(nil, part); err != nil {
			return nil, errNoToken
		}
	}
	var header map[string]any
	if json.Unmarshal(decoded[0], &header) != nil {
		return nil, errNoToken
	}
	// RFC 7515 section 4.1.11: a recipient that does not know an extension must refuse the token. This one knows none, and so also not b64.
	if _, ok := header["crit"]; ok {
		return nil, errors.New("the token needs an extension that is not supported")
	}
	t := &token{signed: text[:len(parts[0])+1+len(parts[1])], signature: decoded[2]}
	var isText bool
	if t.algorithm, isText = header["alg"].(string); !isText {
		return nil, errNoToken
	}
	if id, ok := header["kid"]; ok {
		if t.keyID, isText = id.(string); !isText {
			return nil, errNoToken
		}
	}
	claims := json.NewDecoder(bytes.NewReader(decoded[1]))
	claims.UseNumber()
	if claims.Decode(&t.claims) != nil || claims.More() || t.claims == nil {
		return nil, errNoToken
	}
	return t, nil
}

var (
	errUnknownKey   = errors.New("no key with the token's id and algorithm is known")
	errBadSignature = errors.New("the signature of the token is not valid")
)

// verify checks the signature with the keys that fit the token. The keys decide which algorithms are possible. So a token cannot choose "none", or have
// a public key used as a shared secret.
func (t *token) verify(keys []credentials.TokenKey) error {
	err := errUnknownKey
	for i := range keys {
		k := &keys[i]
		if t.keyID != "" && k.ID != "" && k.ID != t.keyID || !slices.Contains(k.Algorithms, t.algorithm) {
			continue
		}
		if isSignature(t.algorithm, k, t.signed, t.signature) {
			return nil
		}
		err = errBadSignature
	}
	return err
}

// hashOf has the hash of an algorithm by the last digits of its name (RFC 7518 section 3.1).
var hashOf = map[string]crypto.Hash{"256": crypto.SHA256, "384": crypto.SHA384, "512": crypto.SHA512}

// isSignature checks a signature with an algorithm that the key allows.
func isSignature(algorithm string, k *credentials.TokenKey, signed, signature []byte) bool {
	if public, ok := k.Public.(ed25519.PublicKey); ok {
		return ed25519.Verify(public, signed, signature)
	}
	kind, hash := algorithm[:2], hashOf[algorithm[2:]]
	if kind == "HS" {
		mac := hmac.New(hash.New, k.Secret)
		mac.Write(signed)
		return hmac.Equal(mac.Sum(nil), signature)
	}
	h := hash.New()
	h.Write(signed)
	sum := h.Sum(nil)
	switch public := k.Public.(type) {
	case *rsa.PublicKey:
		if kind == "PS" {
			return rsa.VerifyPSS(public, hash, sum, signature, &rsa.PSSOptions{SaltLength: rsa.PSSSaltLengthEqualsHash}) == nil
		}
		return rsa.VerifyPKCS1v15(public, hash, sum, signature) == nil
	case *ecdsa.PublicKey:
		size := (public.Curve.Params().BitSize + 7) / 8
		if len(signature) != 2*size { // RFC 7518 section 3.4
			return false
		}
		return ecdsa.Verify(public, sum, new(big.Int).SetBytes(signature[:size]), new(big.Int).SetBytes(signature[size:]))
	}
	return false
}
