package proxy_test

import (
	"encoding/base64"
	"fmt"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestInsufficientScopeHasChallenge(t *testing.T) {
	secret := make([]byte, 32)
	site := To("/", 1)
	site.Files = map[string]string{"f": fmt.Sprintf(`{"keys":[{"kty":"oct","k":%q}]}`, base64.RawURLEncoding.EncodeToString(secret))}
	site.Route.Auth = &resourcev1.Auth{Method: &resourcev1.Auth_Jwt{Jwt: &resourcev1.JwtAuth{
		JwksFile: "f", Claims: []*resourcev1.ClaimMatch{{Name: "scope", Values: []string{"write"}}},
	}}}
	claims := jwt.MapClaims{"scope": "read", "exp": time.Now().Add(time.Hour).Unix()}
	token, err := jwt.NewWithClaims(jwt.SigningMethodHS256, claims).SignedString(secret)
	if err != nil {
		t.Fatal(err)
	}
	w := Connect(t, Start(t, site))
	w.Send("GET / HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer " + token + "\r\n\r\n")
	res, _, err := w.ReadResponse("GET")
	if err != nil {
		t.Fatal(err)
	}
	if res.StatusCode != 403 {
		t.Errorf("status = %d, want 403", res.StatusCode)
	}
	const want = `Bearer realm="", error="insufficient_scope", scope="write"`
	if got := res.Header.Get("WWW-Authenticate"); got != want {
		t.Errorf("WWW-Authenticate = %q, want %q", got, want)
	}
}
