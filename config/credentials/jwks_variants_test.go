package credentials

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"math/big"
	"slices"
	"strings"
	"testing"
)

func TestKeySetVariants(t *testing.T) {
	must := func(b []byte, err error) []byte {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	// The x coordinate of this key starts with a zero byte.
	ecKey, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), big.NewInt(379).FillBytes(make([]byte, 32)))
	if err != nil {
		t.Fatal(err)
	}
	point := must(ecKey.PublicKey.Bytes())
	x, y := point[1:33], point[33:]
	if x[0] != 0 {
		t.Fatalf("x = %x, want a leading zero", x)
	}
	n := bytes.Repeat([]byte{0xfb, 0xff}, 128) // its base64 has + and /
	rsaKey := &rsa.PublicKey{N: new(big.Int).SetBytes(n), E: 65537}
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	certificate := must(x509.CreateCertificate(rand.Reader, template, template, rsaKey, ecKey))
	std := base64.StdEncoding.EncodeToString
	asPEM := func(kind string, der []byte) []byte { return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}) }
	set := func(format string, args ...any) string { return `{"keys":[` + fmt.Sprintf(format, args...) + `]}` }

	rsaJWK := fmt.Sprintf(`{"kty":"RSA","kid":"1","n":%q,"e":"AQAB"}`, base64url(n))
	with := func(members string) string { return set("%s,%s}", strings.TrimSuffix(rsaJWK, "}"), members) }
	const ecFormat = `{"kty":"EC","kid":"1","crv":"P-256","x":%q,"y":%q}`
	wantRSA, wantEC := set("%s", rsaJWK), set(ecFormat, base64url(x), base64url(y))
	padded := set(`{"kty":"RSA","kid":"1","n":"%s==","e":"AQAB"}`, base64url(n))
	for name, c := range map[string]struct{ input, want string }{
		"standard":          {wantRSA, wantRSA},
		"padding is kept":   {padded, padded},
		"bare array":        {"[" + rsaJWK + "]", wantRSA},
		"single key":        {rsaJWK, wantRSA},
		"empty arrays":      {with(`"key_ops":[],"x5c":[],"oth":[]`), wantRSA},
		"nulls":             {with(`"key_ops":null,"alg":null,"use":null,"crv":null,"x5c":null`), wantRSA},
		"empty strings":     {with(`"key_ops":"","alg":"","use":"","crv":"","x5c":""`), wantRSA},
		"default curve":     {with(`"crv":"P-256"`), wantRSA},
		"numeric kid":       {strings.Replace(wantRSA, `"1"`, "1", 1), wantRSA},
		"Key Vault type":    {strings.Replace(wantRSA, "RSA", "RSA-HSM", 1), wantRSA},
		"PascalCase":        {fmt.Sprintf(`{"Keys":[{"Kty":"RSA","Kid":"1","N":%q,"E":"AQAB"}]}`, base64url(n)), wantRSA},
		"standard base64":   {set(`{"kty":"RSA","kid":"1","n":%q,"e":"AQAB"}`, strings.TrimRight(std(n), "=")), wantRSA},
		"x5c only":          {set(`{"kty":"RSA","kid":"1","x5c":[%q]}`, std(certificate)), wantRSA},
		"x5c string":        {set(`{"kty":"RSA","kid":"1","x5c":%q}`, std(certificate)), wantRSA},
		"certificate map":   {fmt.Sprintf(`{"1":%q}`, asPEM("CERTIFICATE", certificate)), wantRSA},
		"public key map":    {fmt.Sprintf(`{"1":%q}`, asPEM("PUBLIC KEY", must(x509.MarshalPKIXPublicKey(ecKey.Public())))), wantEC},
		"no leading zero":   {set(ecFormat, base64url(x[1:]), base64url(y)), wantEC},
		"leading sign byte": {set(ecFormat, base64url(x), base64url(append([]byte{0}, y...))), wantEC},
	} {
		for _, published := range []bool{false, true} {
			if _, got, err := ParseTokenKeys([]byte(c.input), published); string(got) != c.want {
				t.Errorf("%s, published %t: got %s, %v, want %s", name, published, got, err, c.want)
			}
		}
	}

	mixed := set(`{"kty":"RSA","n":1},"x",null,{"kty":"RSA","x5c":["AA"]},%s`, rsaJWK)
	if _, got, err := ParseTokenKeys([]byte(mixed), true); string(got) != wantRSA {
		t.Errorf("published set with malformed keys: got %s, %v, want %s", got, err, wantRSA)
	}
	if keys, _, _ := ParseTokenKeys([]byte(with(`"key_ops":"encrypt"`)), true); keys != nil {
		t.Errorf("encryption key: got %v, want no keys", keys)
	}
}

func TestEd25519AlgorithmNamesAreSynonyms(t *testing.T) {
	want := []string{"EdDSA", "Ed25519"}
	for _, alg := range want {
		key := fmt.Sprintf(`{"keys":[{"kty":"OKP","crv":"Ed25519","alg":%q,"x":%q}]}`, alg, base64url(make([]byte, 32)))
		keys, _, err := ParseTokenKeys([]byte(key), true)
		if err != nil {
			t.Fatal(err)
		}
		if got := keys[0].Algorithms; !slices.Equal(got, want) {
			t.Errorf("alg %s: got algorithms %q, want %q", alg, got, want)
		}
	}
}
