package auth

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"
	"syscall"
	"testing"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestConnectionsComeFromTheDialer(t *testing.T) {
	for name, settings := range map[string]*resourcev1.Auth{
		"forward": serviceSettings("http://127.0.0.1:1/"),
		"JWKS":    {Method: &resourcev1.Auth_Jwt{Jwt: &resourcev1.JwtAuth{JwksUrl: "https://127.0.0.1:1/keys"}}},
	} {
		t.Run(name, func(t *testing.T) {
			set := NewSet(slog.New(slog.DiscardHandler))
			defer set.Close()
			var dials atomic.Int32
			set.UseDialer(func(context.Context, string, string) (net.Conn, error) {
				dials.Add(1)
				return nil, syscall.EMFILE
			})
			p, err := set.New(settings, nil)
			if err != nil {
				t.Fatal(err)
			}
			wantRefusal(t, "at the limit", p, request(t, signed(t, rs256, claims(), byRSA)), http.StatusServiceUnavailable, "")
			if got := dials.Load(); got != 1 {
				t.Errorf("got %d dials, want 1", got)
			}
		})
	}
}
