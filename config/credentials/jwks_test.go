package credentials

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"fmt"
	"slices"
	"strings"
	"testing"
)

func base64url(b []byte) string { return base64.RawURLEncoding.EncodeToString(b) }

func TestTokenKeys(t *testing.T) {
	rsaKey, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	ecKey, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	point, err := ecKey.PublicKey.Bytes()
	if err != nil {
		t.Fatal(err)
	}
	edKey, _, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	modulus := base64url(rsaKey.N.Bytes())
	secret := base64url(make([]byte, 32))
	set := fmt.Sprintf(`{"keys": [
		{"kty": "RSA", "kid": "a", "use": "sig", "n": %q, "e": "AQAB", "d": "hunter2"},
		{"kty": "RSA", "kid": "b", "alg": "PS256", "n": %q, "e": "AQAB"},
		{"kty": "RSA", "kid": "enc", "use": "enc", "n": %q, "e": "AQAB"},
		{"kty": "EC", "crv": "P-256", "x": %q, "y": %q, "key_ops": ["verify"]},
		{"kty": "OKP", "crv": "Ed25519", "x": %q},
		{"kty": "EC", "crv": "secp256k1", "x": "AA", "y": "AA"},
		{"kty": "oct", "kid": "s", "k": %q}]}`,
		modulus, modulus, modulus, base64url(point[1:33]), base64url(point[33:]), base64url(edKey), secret)
	describe := func(keys []TokenKey) string {
		var all []string
		for _, k := range keys {
			all = append(all, k.ID+" "+strings.Join(k.Algorithms, ","))
		}
		return strings.Join(all, "; ")
	}
	const public = "a RS256,RS384,RS512,PS256,PS384,PS512; b PS256;  ES256;  EdDSA,Ed25519"
	keys, text, err := ParseTokenKeys([]byte(set), false)
	if err != nil || describe(keys) != public+"; s HS256,HS384,HS512" || strings.Contains(string(text), "hunter2") {
		t.Errorf("%v: %s\n%s", err, describe(keys), text)
	}
	if again, same, err := ParseTokenKeys(text, false); err != nil || describe(again) != describe(keys) || !slices.Equal(same, text) {
		t.Errorf("%v: the normalized set has %s", err, describe(again))
	}
	if !rsaKey.PublicKey.Equal(keys[0].Public) || !ecKey.PublicKey.Equal(keys[2].Public) || !edKey.Equal(keys[3].Public) {
		t.Error("a public key has changed")
	}
	if published, _, err := ParseTokenKeys([]byte(set), true); err != nil || describe(published) != public {
		t.Errorf("%v: the published set has %s", err, describe(published))
	}
}

func TestUnusableTokenKeys(t *testing.T) {
	short := base64url(append([]byte{1}, make([]byte, 127)...))
	for set, want := range map[string]string{
		"":                           "is not a key set",
		"-----BEGIN PUBLIC KEY-----": "is not a key set",
		`{"kty": "RSA"}`:             "key 1 has an invalid modulus",
		`{"error": "not found"}`:     "is not a key set",
		`{"keys": [{"n": 1}]}`:       "key 1 is malformed",
		`{"keys": []}`:               "has no usable signing key",
		`{"keys": [{"kty": "RSA", "use": "enc"}]}`:                        "has no usable signing key",
		`{"keys": [{"kty": "RSA", "n": "", "e": "AQAB"}]}`:                "key 1 has an invalid modulus",
		`{"keys": [{"kty": "RSA", "e": "AQAB", "n": "` + short + `"}]}`:   "key 1 has 1017 bits: expected 2048",
		`{"keys": [{"kty": "EC", "crv": "P-256", "x": "AA", "y": "AA"}]}`: "key 1 has an invalid x or y",
		`{"keys": [{"kty": "EC", "crv": "P-256", "x": "` + base64url(make([]byte, 32)) + `", "y": "` +
			base64url(make([]byte, 32)) + `"}]}`: "key 1 is not a point on its curve",
		`{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": "AA"}]}`:   "key 1 has an invalid x",
		`{"keys": [{"kty": "oct", "k": "aHVudGVyMg"}]}`:             "key 1 has an invalid or short k",
		`{"keys": [` + strings.Repeat(`{},`, maxTokenKeys) + `{}]}`: "has too many keys: 101",
	} {
		if keys, _, err := ParseTokenKeys([]byte(set), false); keys != nil || err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.80s: %v, want %s", set, err, want)
		}
	}
}

func FuzzParseTokenKeys(f *testing.F) {
	f.Add([]byte(`{"keys": [{"kty": "oct", "k": "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"}, {"kty": "OKP", ` +
		`"crv": "Ed25519", "x": ""}]}`))
	f.Add([]byte(`[{"kty": "EC", "kid": 1, "crv": "P-256", "x": "+w", "key_ops": "verify"}, {"x5c": ["AA"]}]`))
	f.Fuzz(func(t *testing.T, set []byte) {
		for _, published := range []bool{false, true} {
			keys, text, err := ParseTokenKeys(set, published)
			if err != nil {
				continue
			}
			if again, _, err := ParseTokenKeys(text, published); err != nil || len(again) != len(keys) {
				t.Errorf("%s is not read back: %v", text, err)
			}
		}
	})
}
