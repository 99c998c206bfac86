package auth

import (
	"crypto/ed25519"
	"encoding/base64"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"testing"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestPoliciesShareTheirFiles(t *testing.T) {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)).Public().(ed25519.PublicKey)
	files := filesOf(map[string]string{
		"users": "ann:$2y$05$" + strings.Repeat("a", 21) + "e" + strings.Repeat("a", 31) + "\n",
		"keys":  "ci:0123456789abcdef0123456789abcdef\n",
		"jwks":  fmt.Sprintf(`{"keys":[{"kty":"OKP","crv":"Ed25519","x":%q}]}`, base64.RawURLEncoding.EncodeToString(key)),
	})
	set := NewSet(slog.New(slog.DiscardHandler))
	defer set.Close()
	reads := map[string]int{}
	var policies []*Policy
	for _, name := range []string{"a", "b"} {
		for _, settings := range []*resourcev1.Auth{
			{Method: &resourcev1.Auth_Basic{Basic: &resourcev1.BasicAuth{UsersFile: "users", Realm: name}}},
			{Method: &resourcev1.Auth_ApiKey{ApiKey: &resourcev1.ApiKeyAuth{KeysFile: "keys", Header: name}}},
			{Method: &resourcev1.Auth_Jwt{Jwt: &resourcev1.JwtAuth{JwksFile: "jwks", Issuer: name}}},
		} {
			p, err := set.New(settings, func(file string) ([]byte, error) {
				reads[file]++
				return files(file)
			})
			if err != nil {
				t.Fatal(err)
			}
			policies = append(policies, p)
		}
		runtime.GC()
	}
	for file, n := range reads {
		if n != 1 {
			t.Errorf("%s was loaded %d times, want once", file, n)
		}
	}
	runtime.KeepAlive(policies)
}
