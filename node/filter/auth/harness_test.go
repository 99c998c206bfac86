package auth

import (
	"io/fs"
	"log/slog"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"github.com/pyserve/pyserve/node/wire/forwarded"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// request returns a request for /a?x=1 with these header lines.
func request(t testing.TB, lines ...string) *Request { return requestFor(t, "/a?x=1", lines...) }

func requestFor(t testing.TB, target string, lines ...string) *Request {
	t.Helper()
	head := "GET " + target + " HTTP/1.1\r\nHost: shop.example.com\r\n" + strings.Join(append(lines, "", ""), "\r\n")
	r := &Request{
		Request: &http1.Request{},
		Client:  &forwarded.Client{Peer: netip.MustParseAddr("192.0.2.7"), Secure: true},
		Via:     "1.1 pyserve",
	}
	if n, err := r.Parse([]byte(head)); err != nil || n != len(head) {
		t.Fatalf("%q: %v", head, err)
	}
	r.Client.Read(r.Request, nil)
	r.Path = r.Request.Path()
	return r
}

// newPolicy returns a policy whose files have these contents.
func newPolicy(t testing.TB, settings *resourcev1.Auth, files map[string]string) *Policy {
	t.Helper()
	set := NewSet(slog.New(slog.DiscardHandler))
	t.Cleanup(set.Close)
	p, err := set.New(settings, filesOf(files))
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func filesOf(files map[string]string) func(string) ([]byte, error) {
	return func(name string) ([]byte, error) {
		text, ok := files[name]
		if !ok {
			return nil, fs.ErrNotExist
		}
		return []byte(text), nil
	}
}

// wantRefusal checks that a request is rejected with the given status and challenge.
func wantRefusal(t *testing.T, what string, p *Policy, r *Request, status int, challenge string) *Refusal {
	t.Helper()
	identity, refusal := p.Authenticate(r)
	if refusal == nil {
		t.Fatalf("%s: %+v is let in", what, identity)
	}
	if refusal.Status != status || refusal.Challenge != challenge {
		t.Errorf("%s: refused with %d %s (%v), want %d %s", what, refusal.Status, refusal.Challenge, refusal.Err, status, challenge)
	}
	return refusal
}

func wantUser(t *testing.T, what string, p *Policy, r *Request, user string) Identity {
	t.Helper()
	identity, refusal := p.Authenticate(r)
	if refusal != nil {
		t.Fatalf("%s: refused with %d: %v", what, refusal.Status, refusal.Err)
	}
	if identity.User != user {
		t.Errorf("%s: the user is %q, want %q", what, identity.User, user)
	}
	return identity
}

// roundTrip is an http.RoundTripper.
type roundTrip func(*http.Request) (*http.Response, error)

func (f roundTrip) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }
