package acme

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	rfc8555 "github.com/mholt/acmez/v3/acme"
)

// fakeCA is an ACME server without sockets, for tests in virtual time. It verifies no signatures.
type fakeCA struct {
	CA
	lifetime time.Duration
	// validate decides a challenge three seconds after the request. If nil, all challenges pass.
	validate func(name string) bool

	mu sync.Mutex // guards the fields below
	// intercept may replace a response. step is the first path segment; name is set for a new order.
	intercept func(step, name string) *http.Response
	calls     map[string][]time.Time // by step
	orders    []*fakeOrder
}

type fakeOrder struct {
	request rfc8555.Order
	status  string // authorization status
	chain   []byte
}

func newFakeCA() *fakeCA {
	// The ACME library caches directories by URL for the whole process.
	directory := "https://" + strings.ToLower(rand.Text()) + ".example/directory"
	return &fakeCA{CA: CA{Directory: directory}, lifetime: 90 * 24 * time.Hour, calls: map[string][]time.Time{}}
}

// withFakeCAs returns a fixture that can reach cas and uses the first as its primary CA. Call it in a bubble.
func withFakeCAs(t *testing.T, names []string, cas ...*fakeCA) *fixture {
	f := offline(t, func(r *http.Request) (*http.Response, error) {
		for _, ca := range cas {
			if strings.Contains(ca.Directory, r.URL.Host) {
				return ca.serve(r)
			}
		}
		return nil, fmt.Errorf("unknown host %s", r.URL.Host)
	}, names...)
	f.settings.CAs = []CA{cas[0].CA}
	f.options.Settings = func() (Settings, bool) { f.mu.Lock(); defer f.mu.Unlock(); return f.settings, true }
	return f
}

// advance lets virtual time pass.
func advance(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func (f *fixture) wantIssuer(name string, want *fakeCA) {
	f.t.Helper()
	got := "none"
	if cert := parseCertificate(f.store.Get(CertificatePrefix + name)); cert != nil {
		got = cert.issuer
	}
	if got != want.Directory {
		f.t.Fatalf("the issuer of %s is %s, want %s; reason: %s", name, got, want.Directory, f.order(name).GetReason())
	}
}

func (ca *fakeCA) setIntercept(intercept func(step, name string) *http.Response) {
	ca.mu.Lock()
	defer ca.mu.Unlock()
	ca.intercept = intercept
}

// fail makes one step, or every step if it is "", respond with a problem.
func (ca *fakeCA) fail(step string, status int, kind, detail string, retryAfter time.Duration) {
	ca.setIntercept(func(s, _ string) *http.Response {
		if step != "" && s != step {
			return nil
		}
		return problemResponse(status, kind, detail, retryAfter)
	})
}

func (ca *fakeCA) callsOf(step string) []time.Time {
	ca.mu.Lock()
	defer ca.mu.Unlock()
	return ca.calls[step]
}

func (ca *fakeCA) wantCalls(t *testing.T, step string, want int) {
	t.Helper()
	if got := len(ca.callsOf(step)); got != want {
		t.Fatalf("got %d %q requests, want %d", got, step, want)
	}
}

func problemResponse(status int, kind, detail string, retryAfter time.Duration) *http.Response {
	body, _ := json.Marshal(map[string]any{"type": rfc8555.ProblemTypeNamespace + kind, "detail": detail, "status": status})
	seconds := strconv.Itoa(int(retryAfter.Seconds()))
	return respond(nil, status, "application/problem+json", bytes.NewReader(body), "Retry-After", seconds)
}

func jsonResponse(value any, header ...string) *http.Response {
	body, _ := json.Marshal(value)
	return respond(nil, 200, "application/json", bytes.NewReader(body), append(header, "Replay-Nonce", "nonce")...)
}

func ariResponse(start time.Time, retryAfter string) *http.Response {
	window := map[string]any{"start": start, "end": start.Add(time.Minute)}
	return jsonResponse(map[string]any{"suggestedWindow": window}, "Retry-After", retryAfter)
}

func (ca *fakeCA) serve(r *http.Request) (*http.Response, error) {
	var payload struct {
		rfc8555.Order
		CSR string
	}
	if r.Body != nil {
		var jws struct{ Payload string }
		body, _ := io.ReadAll(r.Body)
		json.Unmarshal(body, &jws)
		body, _ = base64.RawURLEncoding.DecodeString(jws.Payload)
		json.Unmarshal(body, &payload) // empty in a POST-as-GET
	}
	step, id, _ := strings.Cut(r.URL.Path[1:], "/")
	name, base := "", "https://"+r.URL.Host
	if step == "new" {
		name = payload.Identifiers[0].Value
	}
	ca.mu.Lock()
	defer ca.mu.Unlock()
	ca.calls[step] = append(ca.calls[step], time.Now())
	if ca.intercept != nil {
		if response := ca.intercept(step, name); response != nil {
			return response, nil
		}
	}
	switch step {
	case "directory":
		return jsonResponse(rfc8555.Directory{
			NewNonce: base + "/nonce", NewAccount: base + "/account", NewOrder: base + "/new", RenewalInfo: base + "/ari",
			Meta: &rfc8555.DirectoryMeta{Profiles: map[string]string{"shortlived": ""}},
		}), nil
	case "nonce", "account":
		return jsonResponse(map[string]string{"status": "valid"}, "Location", base+"/account"), nil
	case "ari":
		return ariResponse(time.Now().Add(ca.lifetime*2/3), "21600"), nil
	case "new":
		id, ca.orders = strconv.Itoa(len(ca.orders)), append(ca.orders, &fakeOrder{request: payload.Order, status: "pending"})
	}
	n, _ := strconv.Atoi(id)
	o := ca.orders[n]
	challenge := rfc8555.Challenge{Type: HTTP01, Status: o.status, Token: id, URL: base + "/challenge/" + id}
	switch step {
	case "authz":
		return jsonResponse(rfc8555.Authorization{Status: o.status, Challenges: []rfc8555.Challenge{challenge}}), nil
	case "challenge":
		time.AfterFunc(3*time.Second, func() {
			ca.mu.Lock()
			defer ca.mu.Unlock()
			if o.status = "invalid"; ca.validate == nil || ca.validate(o.request.Identifiers[0].Value) {
				o.status = "valid"
			}
		})
		return jsonResponse(challenge), nil
	case "finalize":
		var err error
		if o.chain, err = ca.sign(payload.CSR, n); err != nil {
			return nil, err
		}
	case "certificate":
		return respond(r, 200, "application/pem-certificate-chain", bytes.NewReader(o.chain)), nil
	}
	order := rfc8555.Order{
		Status: o.status, Authorizations: []string{base + "/authz/" + id},
		Finalize: base + "/finalize/" + id, Certificate: base + "/certificate/" + id,
	}
	if o.status == "valid" && o.chain == nil {
		order.Status = "ready"
	}
	return jsonResponse(order, "Location", base+"/order/"+id), nil
}

func (ca *fakeCA) sign(csr string, n int) ([]byte, error) {
	der, _ := base64.RawURLEncoding.DecodeString(csr)
	request, err := x509.ParseCertificateRequest(der)
	if err != nil {
		return nil, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	leaf := &x509.Certificate{
		SerialNumber: big.NewInt(int64(n + 1)), DNSNames: request.DNSNames, NotBefore: time.Now(), NotAfter: time.Now().Add(ca.lifetime),
	}
	der, err = x509.CreateCertificate(rand.Reader, leaf, leaf, request.PublicKey, key)
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), err
}
