package auth

import (
	"errors"
	"io"
	"log/slog"
	"math/big"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pyserve/pyserve/e2e/testenv"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// issuer serves a key set. It is used by one goroutine at a time.
type issuer struct {
	set     string // empty: the issuer does not respond
	fetches int
}

func (i *issuer) RoundTrip(r *http.Request) (*http.Response, error) {
	i.fetches++
	if i.set == "" {
		return nil, errors.New("connection refused")
	}
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(i.set)), Request: r}, nil
}

// withIssuer runs a test in virtual time, with a policy that fetches its keys.
func withIssuer(t *testing.T, test func(t *testing.T, p *Policy, i *issuer)) {
	issuerKeys() // outside of virtual time
	testenv.Bubble(t, func(t *testing.T) {
		i := &issuer{set: issuerKeys().set}
		set := NewSet(slog.New(slog.DiscardHandler))
		defer set.Close()
		set.fetcher.client.Transport = i
		p, err := set.New(&resourcev1.Auth{Method: &resourcev1.Auth_Jwt{Jwt: &resourcev1.JwtAuth{JwksUrl: "https://id.example.com/keys"}}}, nil)
		if err != nil {
			t.Fatal(err)
		}
		test(t, p, i)
	})
}

// use sends a token that is signed now.
func use(t *testing.T, p *Policy) *Refusal {
	t.Helper()
	_, refusal := p.Authenticate(request(t, signed(t, rs256, claims(), byRSA)))
	synctest.Wait()
	return refusal
}

func TestKeysAreFetchedForTheFirstRequest(t *testing.T) {
	withIssuer(t, func(t *testing.T, p *Policy, i *issuer) {
		if i.fetches != 0 {
			t.Error("the keys are fetched before a request needs them")
		}
		for range 3 {
			if refusal := use(t, p); refusal != nil || i.fetches != 1 {
				t.Errorf("%v after %d fetches", refusal, i.fetches)
			}
		}
		if _, refusal := p.Authenticate(request(t, signed(t, `{"alg":"HS256","kid":"hmac"}`, claims(), byHMAC(issuerKeys().hmac)))); refusal == nil {
			t.Error("a secret that everyone can fetch is accepted")
		}
	})
}

func TestKeysAreRefreshedInTheBackground(t *testing.T) {
	withIssuer(t, func(t *testing.T, p *Policy, i *issuer) {
		use(t, p)
		time.Sleep(refreshAfter + time.Second)
		if refusal := use(t, p); refusal != nil || i.fetches != 2 {
			t.Errorf("%v after %d fetches", refusal, i.fetches)
		}
	})
}

func TestKeysAreKeptWhileTheIssuerIsAway(t *testing.T) {
	withIssuer(t, func(t *testing.T, p *Policy, i *issuer) {
		use(t, p)
		i.set = ""
		for begun := time.Now(); time.Since(begun) < keepFor-time.Hour; time.Sleep(time.Hour) {
			if refusal := use(t, p); refusal != nil {
				t.Fatalf("after %s: %v", time.Since(begun), refusal.Err)
			}
		}
		time.Sleep(time.Hour)
		if refusal := use(t, p); refusal == nil || refusal.Status != http.StatusServiceUnavailable {
			t.Errorf("old keys are used: %+v", refusal)
		}
		time.Sleep(fetchPause)
		i.set = issuerKeys().set
		if refusal := use(t, p); refusal != nil {
			t.Errorf("after its return: %v", refusal.Err)
		}
	})
}

func TestIssuerThatNeverRespondedIsTriedAgainSoon(t *testing.T) {
	withIssuer(t, func(t *testing.T, p *Policy, i *issuer) {
		i.set = ""
		for range 5 {
			if refusal := use(t, p); refusal == nil || refusal.Status != http.StatusServiceUnavailable || i.fetches != 1 {
				t.Errorf("%+v after %d fetches", refusal, i.fetches)
			}
		}
		i.set = issuerKeys().set
		time.Sleep(firstFetchPause)
		if refusal := use(t, p); refusal != nil {
			t.Errorf("after its return: %v", refusal.Err)
		}
	})
}

// Anyone can invent key ids.
func TestUnknownKeyIDsCauseFewFetches(t *testing.T) {
	withIssuer(t, func(t *testing.T, p *Policy, i *issuer) {
		i.set = strings.ReplaceAll(i.set, `"kid": "rsa"`, `"kid": "old"`)
		use(t, p)
		for range 10 {
			if refusal := use(t, p); refusal == nil || refusal.Status != http.StatusUnauthorized || i.fetches != 1 {
				t.Errorf("%+v after %d fetches", refusal, i.fetches)
			}
		}
		i.set = issuerKeys().set // the issuer has a new key
		time.Sleep(fetchPause)
		if refusal := use(t, p); refusal != nil || i.fetches != 2 {
			t.Errorf("%v after %d fetches", refusal, i.fetches)
		}
	})
}

func TestNewKeyWithoutIDIsFetched(t *testing.T) {
	withIssuer(t, func(t *testing.T, p *Policy, i *issuer) {
		next, modulus := strings.ReplaceAll(i.set, `"kid": "rsa", `, ""), issuerKeys().rsa.N
		i.set = strings.Replace(next, encode(modulus.Bytes()), encode(new(big.Int).Add(modulus, big.NewInt(2)).Bytes()), 1)
		if refusal := use(t, p); refusal == nil || refusal.Status != http.StatusUnauthorized {
			t.Errorf("with the old key: %+v", refusal)
		}
		i.set = next
		time.Sleep(fetchPause)
		if refusal := use(t, p); refusal != nil {
			t.Errorf("with the new key: %v", refusal.Err)
		}
	})
}

func TestTokenOfARemovedKeyIsRefused(t *testing.T) {
	withIssuer(t, func(t *testing.T, p *Policy, i *issuer) {
		r := request(t, signed(t, rs256, claims(), byRSA))
		wantUser(t, "before", p, r, "ann")
		i.set = strings.ReplaceAll(i.set, `"kid": "rsa"`, `"kid": "new"`)
		time.Sleep(refreshAfter)
		p.Authenticate(r) // begins the refresh
		synctest.Wait()
		wantRefusal(t, "after", p, r, http.StatusUnauthorized, invalidToken)
	})
}
