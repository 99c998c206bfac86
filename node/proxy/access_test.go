package proxy_test

import (
	"bytes"
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/gorilla/websocket"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/telemetry/accesslog"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// annsLogin holds the credentials ann:secret, which annOnly accepts.
const annsLogin = "Authorization: Basic YW5uOnNlY3JldA=="

func annOnly(s Site) Site {
	s.Route.Auth = &resourcev1.Auth{Method: &resourcev1.Auth_Basic{Basic: &resourcev1.BasicAuth{UsersFile: "f"}}}
	s.Files = map[string]string{"f": "ann:$apr1$abc$PZF73YJz5hJ9yyI.7OP.R."}
	return s
}

func TestClientsAreFilteredByAddress(t *testing.T) {
	b := nodetest.NewRecorder(t, EmptyAnswer)
	s := RootSite(b.Port())
	s.Route.Ip = &resourcev1.AddressFilter{Allow: []string{"192.0.2.0/24"}, AllowFile: "more", DenyFile: "bad"}
	s.Files = map[string]string{"more": "2001:db8::/32", "bad": "192.0.2.66\n198.51.100.0/24"}
	p := StartWith(t, Settings{Trusted: []string{"127.0.0.0/8"}}, s)
	for address, status := range map[string]int{
		"192.0.2.1": 200, "192.0.2.66": 403, "198.51.100.1": 403, "203.0.113.1": 403,
		"2001:db8::1": 200, "::ffff:192.0.2.1": 200, "::ffff:192.0.2.66": 403,
		"192.0.2.1, 192.0.2.66": 403, // only the address that the trusted proxy has seen counts
	} {
		got := p.RoundTrip(t, "GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nX-Forwarded-For: "+address+"\r\n\r\n")
		if !strings.HasPrefix(got, fmt.Sprintf("HTTP/1.1 %d ", status)) {
			t.Errorf("%s: %s, want %d", address, Lines(got)[0], status)
		}
		e := p.Proxy.Explain(p,
			[]byte("GET / HTTP/1.1\r\nHost: x\r\nX-Forwarded-For: "+strings.TrimPrefix(address, "192.0.2.1, ")+"\r\n\r\n"), false)
		if (e.EndedBy == "ip") != (status == 403) {
			t.Errorf("%s: explained as %+v", address, e)
		}
	}
	if e := p.Proxy.Explain(p, []byte(RawGet("/")), false); e.EndedBy != "" || len(e.Open) != 1 {
		t.Errorf("a client without an address is explained as %+v", e)
	}
}

func TestPasswordIsRequired(t *testing.T) {
	b := nodetest.NewRecorder(t, EmptyAnswer)
	p := Start(t, annOnly(RootSite(b.Port())))
	w := Connect(t, p)
	w.Send(RawGet("/"))
	res, _, err := w.ReadResponse("GET")
	if err != nil || res.StatusCode != 401 || res.Header.Get("WWW-Authenticate") != `Basic realm="", charset="UTF-8"` {
		t.Errorf("without a password: %v %v", res, err)
	}
	w.Send("GET / HTTP/1.1\r\nHost: x\r\n" + annsLogin + "\r\n\r\n")
	if res, _, err = w.ReadResponse("GET"); err != nil || res.StatusCode != 200 || res.Header.Get("WWW-Authenticate") != "" {
		t.Errorf("with the password: %v %v", res, err)
	}
	if head := b.Head(t); len(Fields(head, "Authorization")) != 1 || b.Requests() != 0 {
		t.Errorf("the backend got %s and %d more", head, b.Requests())
	}
}

func TestWebSocketNeedsPassword(t *testing.T) {
	p := Start(t, annOnly(To("/ws", PortOf(Backend(t, Echo)))))
	_, res, err := new(websocket.Dialer).DialContext(t.Context(), "ws://"+p.Address+"/ws", nil)
	if err == nil || res == nil || res.StatusCode != 401 {
		t.Errorf("without a password: %v %v", res, err)
	}
	name, value, _ := strings.Cut(annsLogin, ": ")
	c, _ := Dial(t, new(websocket.Dialer), "ws://"+p.Address+"/ws", http.Header{name: {value}})
	CheckWebSocketEcho(t, c)
}

func TestGRPCCallIsRejectedWithGRPCStatus(t *testing.T) {
	login := httptest.NewServer(http.RedirectHandler("/login", http.StatusFound))
	t.Cleanup(login.Close)
	byService := To("/b", 1)
	byService.Route.Auth = &resourcev1.Auth{Method: &resourcev1.Auth_Forward{Forward: &resourcev1.ForwardAuth{Url: login.URL}}}
	web := To("/w", 1)
	web.Route.GrpcWeb, web.Route.Auth = true, byService.Route.Auth
	denied := To("/c", 1)
	denied.Route.Ip = &resourcev1.AddressFilter{Deny: []string{"0.0.0.0/0"}}
	p := Start(t, annOnly(To("/a", 1)), byService, web, denied)
	for path, want := range map[string]string{"/a": "16", "/b": "16", "/w": "16", "/c": "7"} {
		kind := "application/grpc"
		if path == "/w" {
			kind = "application/grpc-web"
		}
		got := p.RoundTrip(t, "POST "+path+" HTTP/1.1\r\nHost: x\r\nContent-Type: "+kind+"\r\nConnection: close\r\n\r\n")
		// gRPC-Web carries the status in the body.
		if !strings.HasPrefix(got, "HTTP/1.1 200") || !strings.Contains(strings.ToLower(got), "grpc-status: "+want+"\r\n") {
			t.Errorf("%s: %s, want status %s", path, got, want)
		}
	}
}

// serviceFor starts an auth service that accepts clients with the cookie in=1.
func serviceFor(t *testing.T) *resourcev1.Auth {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Cookie") != "in=1" {
			w.Header()["Set-Cookie"] = []string{"csrf=1", "old="}
			w.Header().Set("Location", "/login")
			w.WriteHeader(http.StatusFound)
			io.WriteString(w, "log in")
			return
		}
		w.Header().Set("Set-Cookie", "in=2")
		w.Header().Set("X-Forwarded-User", "ann")
	}))
	t.Cleanup(s.Close)
	return &resourcev1.Auth{Method: &resourcev1.Auth_Forward{
		Forward: &resourcev1.ForwardAuth{Url: s.URL, ResponseHeaders: []string{"X-Forwarded-User", "X-Groups"}},
	}}
}

func TestAuthServiceResponseReachesTheClient(t *testing.T) {
	s := RootSite(1)
	s.Route.Auth = serviceFor(t)
	w := Connect(t, Start(t, s))
	for _, method := range []string{"GET", "HEAD", "GET"} { // the connection stays open
		w.Send(method + " / HTTP/1.1\r\nHost: x\r\n\r\n")
		res, body, err := w.ReadResponse(method)
		if err != nil || res.StatusCode != 302 || res.Header.Get("Location") != "/login" ||
			!slices.Equal(res.Header["Set-Cookie"], []string{"csrf=1", "old="}) || (body == "log in") != (method == "GET") {
			t.Errorf("%s: %v %q %v", method, res, body, err)
		}
	}
}

func TestAuthServiceHeadersCannotBeForged(t *testing.T) {
	b := NewWitness(t)
	s := RootSite(b.Port())
	s.Route.Auth = serviceFor(t)
	p := Start(t, s)
	const forged = "x-forwarded-user: root\r\nX-Groups: admin\r\nX_Groups: admin\r\n"
	got := p.RoundTrip(t, "POST / HTTP/1.1\r\nHost: x\r\nCookie: in=1\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n"+
		forged+"\r\n1\r\na\r\n0\r\n"+forged+"\r\n")
	if cookies := Fields(got, "Set-Cookie"); !slices.Equal(cookies, []string{"in=2"}) {
		t.Errorf("the client got %s", got)
	}
	r := <-b.Complete
	if users := r.Header["X-Forwarded-User"]; !slices.Equal(users, []string{"ann"}) ||
		r.Header["X-Groups"] != nil || r.Header["X_groups"] != nil || len(r.Trailer) != 0 {
		t.Errorf("the backend got %v and %v", r.Header, r.Trailer)
	}
}

func TestAuthServiceCookieIsInEveryResponse(t *testing.T) {
	redirect, down := To("/b"), To("/c", 1)
	redirect.Route.Redirect = &resourcev1.Redirect{To: "/x", Status: 302}
	redirect.Route.Auth = serviceFor(t)
	down.Route.Auth = redirect.Route.Auth
	p := Start(t, redirect, down)
	for _, path := range []string{"/b", "/c"} {
		got := p.RoundTrip(t, "GET "+path+" HTTP/1.1\r\nHost: x\r\nCookie: in=1\r\nConnection: close\r\n\r\n")
		if cookies := Fields(got, "Set-Cookie"); !slices.Equal(cookies, []string{"in=2"}) {
			t.Errorf("%s: the client got %s", path, got)
		}
	}
}

func TestAuthServiceFailureIsRecorded(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusInternalServerError)
	}))
	t.Cleanup(s.Close)
	site := allowing("https://a", RootSite(1))
	site.Route.Auth = &resourcev1.Auth{Method: &resourcev1.Auth_Forward{Forward: &resourcev1.ForwardAuth{Url: s.URL}}}
	p := StartWith(t, Settings{Trusted: []string{"127.0.0.0/8"}}, site)
	got := p.RoundTrip(t, "GET / HTTP/1.1\r\nHost: x\r\nOrigin: https://a\r\nX-Request-ID: a1\r\nConnection: close\r\n\r\n")
	if !strings.HasPrefix(got, "HTTP/1.1 500 ") || !slices.Equal(Fields(got, "Access-Control-Allow-Origin"), []string{"https://a"}) {
		t.Errorf("the client got %s", got)
	}
	if f := p.Proxy.Failed("a1"); f == nil || f.Setting != "auth" || f.Status != 500 || !strings.Contains(f.Error, "500") {
		t.Errorf("recorded is %+v", f)
	}
}

// The route to the auth service may itself use that service, which forms a loop.
func TestAuthServiceLoopTerminates(t *testing.T) {
	var proxy atomic.Pointer[Proxy]
	var calls atomic.Int32
	transport := &http.Transport{DisableKeepAlives: true}
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if calls.Add(1) > 20 {
			return
		}
		again, err := http.NewRequestWithContext(r.Context(), http.MethodGet, proxy.Load().URL("/"), nil)
		if err != nil {
			t.Error(err)
			return
		}
		again.Header = r.Header
		response, err := transport.RoundTrip(again)
		if err != nil {
			t.Error(err)
			return
		}
		response.Body.Close()
		w.WriteHeader(response.StatusCode)
	}))
	t.Cleanup(s.Close)
	site := RootSite(1)
	site.Route.Auth = &resourcev1.Auth{
		Method: &resourcev1.Auth_Forward{Forward: &resourcev1.ForwardAuth{Url: s.URL, RequestHeaders: []string{"Cookie"}}},
	}
	p := Start(t, site)
	proxy.Store(p)
	if got := p.RoundTrip(t, "GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 508 ") ||
		calls.Load() > 16 {
		t.Errorf("after %d calls: %s", calls.Load(), got)
	}
}

func TestAccessLogHasTheNameAndNotTheKey(t *testing.T) {
	var written bytes.Buffer
	log, err := accesslog.New(accesslog.Options{Writer: &written})
	if err != nil {
		t.Fatal(err)
	}
	b := nodetest.NewRecorder(t, EmptyAnswer)
	s := To("/a", b.Port())
	s.Route.Auth = &resourcev1.Auth{Method: &resourcev1.Auth_ApiKey{ApiKey: &resourcev1.ApiKeyAuth{Query: "key", KeysFile: "f"}}}
	const key = "zq7w9b1c77d04e5f" // not hexadecimal, so that no request ID contains its first part
	s.Files = map[string]string{"f": "shop:" + key}
	p := StartWith(t, Settings{Options: proxy.Options{AccessLog: log}}, s, To("/b", b.Port()))
	const query = "?x=1&k%65y=" + key + "&y"
	for _, target := range []string{"/a" + query, "/b", "/missing" + query} { // browsers send the URL of a page as Referer to other routes
		p.RoundTrip(t, "GET "+target+" HTTP/1.1\r\nHost: x\r\nReferer: http://x/a"+query+"\r\nConnection: close\r\n\r\n")
	}
	c := ConnectFrames(t, p)
	c.Open(1, true, Ordinary("GET", "/a"+query, "x-a", " not valid")...)
	if o := c.Await(1); o.Status != "400" {
		t.Errorf("an invalid request: %s", o)
	}
	testenv.Eventually(t, "the requests are logged", func() bool { return log.Written() == 4 })
	if err := log.Close(context.Background()); err != nil {
		t.Fatal(err)
	}
	lines := written.String()
	if !strings.Contains(lines, " - shop [") || strings.Count(lines, `?x=1&k%65y=***&y `) != 3 ||
		strings.Contains(lines, key[:4]) {
		t.Error(lines)
	}
}

// Explain calls do not count against a route's rate limit.
func TestExplainChecksFewPasswords(t *testing.T) {
	p := Start(t, annOnly(To("/", 1)))
	explain := func(fields string) proxy.Explanation {
		return p.Proxy.Explain(p, []byte("GET / HTTP/1.1\r\nHost: x\r\n"+fields+"\r\n"), false)
	}
	for i := range 10 {
		if e := explain("Authorization: Basic YW5uOng=\r\n"); e.Status != 401 || len(e.Open) != 0 {
			t.Fatalf("explanation %d: %+v", i, e)
		}
	}
	if e := explain(annsLogin + "\r\n"); e.Status == 401 || len(e.Open) != 1 || !strings.Contains(e.Open[0], "limited to 10") {
		t.Errorf("the eleventh password: %+v", e)
	}
	if e := explain(""); e.Status != 401 {
		t.Errorf("without a password: %+v", e)
	}
}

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

// The request's path cannot be rewritten, so the client gets a 400 until the rate limit rejects it.
func TestPoliciesApplyInOrder(t *testing.T) {
	s := rewritten(`^/a\.(?P<rest>.*)$`, "/b/{rest}", 1)
	s.Route.RateLimit = twoRequests(resourcev1.RateKey_RATE_KEY_ROUTE, "")
	p := Start(t, s)
	e := p.Proxy.Explain(p, []byte(RawGet("/a../x")), false)
	if !slices.Equal(e.Admission, []string{"rate_limit", "rewrite"}) || e.EndedBy != "rewrite" || e.Status != 400 {
		t.Errorf("explained as %+v", e)
	}
	for _, status := range []string{"400", "400", "429"} {
		if got := p.RoundTrip(t,
			"GET /a../x HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 "+status) {
			t.Errorf("got %q, want %s", Lines(got)[0], status)
		}
	}
	if e := p.Proxy.Explain(p, []byte(RawGet("/a.x")), false); e.EndedBy != "" || e.Target != "/b/x" {
		t.Errorf("a valid request is explained as %+v", e)
	}
}
