package auth_test

import (
	"crypto/rand"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/mirror"
	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/oidctest"
	"github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/proxy"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

type (
	behavior = oidctest.Behavior
	object   = map[string]any
)

const (
	wiki      = "https://wiki.test"
	staffOnly = `claims: {name: "groups" values: "staff"} `
	userEmail = `claim_headers: {header: "X-User" claim: "email"} `
)

var ann = behavior{Claims: object{"email": "ann@example.com", "groups": []string{"staff"}}}

// world is a provider, and a backend that responds with the request's target and headers.
type world struct {
	t        *testing.T
	provider *oidctest.Provider
	port     uint32
}

func newWorld(t *testing.T, b behavior) *world {
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if value := r.URL.Query().Get("cache"); value != "" {
			w.Header().Set("Cache-Control", value)
		}
		fmt.Fprintf(w, "%s user=%q groups=%q cookie=%q", r.RequestURI, slices.Concat(r.Header["X-User"], r.Header["X_user"]),
			r.Header["X-Groups"], r.Header["Cookie"])
	}))
	t.Cleanup(backend.Close)
	return &world{t, oidctest.NewProvider(t, b), uint32(netip.MustParseAddrPort(backend.Listener.Addr().String()).Port())}
}

// site returns a route with auth.oidc. settings is in the text format of OidcAuth.
func (w *world) site(path, settings string, hosts ...string) proxytest.Site {
	w.t.Helper()
	m := &resourcev1.OidcAuth{}
	if err := prototext.Unmarshal([]byte(settings), m); err != nil {
		w.t.Fatal(err)
	}
	m.DiscoveryUrl, m.ClientSecretFile = w.provider.DiscoveryURL, "secret"
	if m.ClientId == "" {
		m.ClientId = "wiki"
	}
	s := proxytest.To(path, w.port)
	s.Route.Auth, s.Route.Hosts = &resourcev1.Auth{Method: &resourcev1.Auth_Oidc{Oidc: m}}, hosts
	s.Files = map[string]string{"secret": oidctest.Secret}
	return s
}

// start starts a proxy and returns a new browser for it.
func (w *world) start(sites ...proxytest.Site) (*proxytest.Proxy, *oidctest.Browser) {
	p := proxytest.StartWith(w.t, proxytest.Settings{Trusted: []string{"127.0.0.0/8"}}, sites...)
	return p, oidctest.NewBrowser(w.t, p.Address)
}

// sessionCookies returns the sorted names of the browser's session cookies.
func sessionCookies(b *oidctest.Browser) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(b.Cookies)), func(name string) bool {
		return !filter.IsLoginCookie([]byte(name)) || strings.Contains(name, "login")
	})
}

func withParameter(address, name, value string) string {
	u, _ := url.Parse(address)
	query := u.Query()
	query.Set(name, value)
	u.RawQuery = query.Encode()
	return u.String()
}

func TestLogin(t *testing.T) {
	w := newWorld(t, ann)
	site := w.site("/a/prefix/that/is/longer/than/the/callback", staffOnly+userEmail, "*.test")
	_, b := w.start(site)
	other, _ := w.start(site)
	page := wiki + site.Route.Path + "/a%20b?x=1&y=%2F"
	b.Cookies["app"], b.Cookies["zone"] = "1", "2"
	callback := b.Authorize(page)
	b.Proxy = other.Address
	done := b.Expect(callback, 302)
	cookie := done.Header.Get("Set-Cookie")
	if done.Location != page || done.Header.Get("Cache-Control") != "no-store" || len(done.Header["Set-Cookie"]) != 1 ||
		!strings.HasPrefix(cookie, "__Host-") || !strings.HasSuffix(cookie, "; Path=/; Max-Age=43200; HttpOnly; Secure; SameSite=Lax") {
		t.Errorf("callback: got %+v, want an uncacheable redirect to %s with one protected cookie", done, page)
	}
	const want = `/a%20b?x=1&y=%2F user=["ann@example.com"] groups=[] cookie=["app=1; zone=2"]`
	for range 2 { // the second request uses the cache of verified sessions
		if got := b.Get(page, "X-User", "root", "X_User", "root").Body; got != want {
			t.Errorf("with forged claim headers: got %s, want %s", got, want)
		}
	}
}

func TestOnlyNavigationsAreRedirected(t *testing.T) {
	w := newWorld(t, ann)
	p, _ := w.start(w.site("/", ""))
	for request, want := range map[string]string{
		"GET\nAccept: text/html,*/*":                                      "302",
		"GET\nSec-Fetch-Mode: navigate":                                   "302",
		"GET\nAccept: */*":                                                "401",
		"GET\nAccept: text/html\nSec-Fetch-Mode: cors":                    "401",
		"GET\nAccept: text/html\nConnection: Upgrade\nUpgrade: websocket": "401",
		"POST\nSec-Fetch-Mode: navigate\nContent-Length: 0":               "401",
		"OPTIONS\nOrigin: http://a\nAccess-Control-Request-Method: PUT":   "401",
	} {
		head := strings.Replace(request, "\n", " / HTTP/1.1\nHost: wiki.test\nConnection: close\n", 1) + "\n\n"
		got := p.RoundTrip(t, strings.ReplaceAll(head, "\n", "\r\n"))
		if !strings.HasPrefix(got, "HTTP/1.1 "+want) || strings.Contains(got, "Set-Cookie") != (want == "302") {
			t.Errorf("%q: got %s, want %s, and a cookie only with a redirect", request, got, want)
		}
	}
}

func TestTabsShareOneLoginCookie(t *testing.T) {
	w := newWorld(t, ann)
	p, b := w.start(w.site("/", ""))
	simultaneous := oidctest.NewBrowser(t, p.Address)
	callbacks := []string{simultaneous.Authorize(wiki + "/0")}
	for i := 1; i < 12; i++ {
		callbacks = append(callbacks, b.Authorize(fmt.Sprint(wiki, "/", i)))
	}
	if len(b.Cookies) != 1 {
		t.Errorf("got cookies %v, want one", b.Cookies)
	}
	maps.Copy(b.Cookies, simultaneous.Cookies)
	for i, callback := range callbacks {
		if got, want := b.Expect(callback, 302).Location, fmt.Sprint(wiki, "/", i); got != want {
			t.Errorf("tab %d returns to %s, want %s", i, got, want)
		}
	}
}

func TestReturnURLStaysOnTheSite(t *testing.T) {
	w := newWorld(t, ann)
	p, _ := w.start(w.site("/", ""))
	for target, want := range map[string]string{
		"//other.test/a":                       "//other.test/a",
		"/%5Cother.test":                       "/%5Cother.test",
		"/?rd=https://other.test/":             "/?rd=https://other.test/",
		"/long?" + strings.Repeat("a&", 2000):  "/long?" + strings.Repeat("a&", 2000),
		"/longer?" + strings.Repeat("a", 5000): "/longer",
	} {
		b := oidctest.NewBrowser(t, p.Address)
		callback := b.Authorize(wiki+target) + "&rd=https://other.test/&redirect_uri=https://other.test/"
		if got := b.Expect(callback, 302).Location; got != wiki+want {
			t.Errorf("%.40s: returns to %.60s, want %.60s", target, got, wiki+want)
		}
	}
	b := oidctest.NewBrowser(t, p.Address)
	if got := b.Get(wiki, "X-Forwarded-Host", "wiki.test@other.test"); got.Status != 400 {
		t.Errorf("invalid public host: got %+v, want 400", got)
	}
}

func TestInvalidCallbacks(t *testing.T) {
	w := newWorld(t, behavior{})
	p, b := w.start(w.site("/", ""))
	stranger := oidctest.NewBrowser(t, p.Address)
	callback, foreign := b.Authorize(wiki+"/"), stranger.Authorize(wiki+"/")
	b.Expect(wiki+filter.CallbackPath+"?code=1", 400, "state parameter is missing")
	b.Expect(withParameter(callback, "state", "a.b"), 400, "state parameter is missing or invalid")
	b.Expect(foreign, 400, "belongs to another browser", "Try again")
	b.Expect(strings.Replace(callback, "wiki.test", "blog.test", 1), 400, "state parameter")
	b.Expect(withParameter(callback, "code", ""), 400, "code parameter is missing")
	b.Expect(withParameter(callback, "iss", "https://other.test"), 400, "another issuer")
	b.Expect(callback+"&error=access_denied&error_description=<b>", 403, "access_denied: &lt;b&gt;")
	u, _ := url.Parse(foreign)
	b.Expect(withParameter(callback, "code", u.Query().Get("code")), 400, "invalid_grant", wiki+filter.CallbackPath) // PKCE
	if got := sessionCookies(b); len(got) > 0 {
		t.Errorf("got session cookies %v, want none", got)
	}

	stranger.Cookies = maps.Clone(b.Cookies)
	b.Expect(callback, 302)
	stranger.Expect(callback, 400, "already used")
	w.provider.Set(behavior{ReusableCodes: true})
	callback = stranger.Authorize(wiki + "/")
	stranger.Expect(callback, 302)
	if again := stranger.Expect(callback, 302); again.Location != wiki+"/" || again.Header["Set-Cookie"] != nil {
		t.Errorf("a completed login: got %+v, want a redirect to its page without a new session", again)
	}
	stranger.Get(wiki + filter.LogoutPath)
	stranger.Expect(callback, 400, "another browser")
}

// responds returns a behavior in which one endpoint has a fixed response.
func responds(path string, status int, body string) behavior {
	return behavior{Intercept: func(w http.ResponseWriter, r *http.Request) bool {
		if r.URL.Path == path {
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(status)
			w.Write([]byte(body))
		}
		return r.URL.Path == path
	}}
}

func TestFailedLoginsNameTheCause(t *testing.T) {
	w := newWorld(t, ann)
	wrong := w.site("/wrong", `client_id: "other"`)
	wrong.Files["secret"] = "mistyped"
	p, b := w.start(w.site("/", staffOnly), wrong)
	for _, c := range []struct {
		provider behavior
		path     string
		status   int
		cause    string
	}{
		{behavior{Claims: object{"nonce": "other"}}, "/", 403, "wrong nonce"},
		{behavior{Claims: object{"nonce": nil}}, "/", 403, "wrong nonce"},
		{behavior{Claims: object{"iss": "https://other.test"}}, "/", 403, "token issuer"},
		{behavior{Claims: object{"iss": "accounts.google.com"}}, "/", 403, "token issuer"},
		{behavior{Claims: object{"aud": "other"}}, "/", 403, "token audience"},
		{behavior{Claims: object{"aud": []string{"wiki", "other"}, "azp": "other"}}, "/", 403, "azp"},
		{behavior{Claims: object{"exp": 1}}, "/", 403, "expired"},
		{behavior{Claims: object{"sub": ""}}, "/", 403, "missing sub"},
		{responds("/token", 200, `{"access_token": "a"}`), "/", 403, "sent none"},
		{responds("/token", 200, `{"access_token": "a", "id_token": "eyJhbGciOiJub25lIn0.e30."}`), "/", 403, "no key matches"},
		{responds("/token", 200, `internal page`), "/", 502, "token endpoint"},
		{responds("/token", 500, `internal page`), "/", 502, "status 500"},
		{responds("/token", 400, `{"error": "redirect_uri_mismatch"}`), "/", 400, "redirect URI " + wiki + filter.CallbackPath},
		{responds("/userinfo", 500, `internal page`), "/", 502, "UserInfo"},
		{behavior{UserInfo: object{"sub": "bob", "groups": "staff"}}, "/", 502, "UserInfo"},
		{ann, "/wrong", 502, "client secret"},
	} {
		w.provider.Set(c.provider)
		page := b.Expect(b.Authorize(wiki+c.path), c.status, c.cause)
		why := fmt.Sprintf("%+v", p.Proxy.Failed(page.Header.Get("X-Request-ID")))
		if all := why + page.Body; !strings.Contains(why, c.cause) || strings.Contains(all, "mistyped") || strings.Contains(all, "internal page") {
			t.Errorf("%s: got why %s, want the cause, without the secret or the provider's page", c.cause, why)
		}
		if got := sessionCookies(b); len(got) > 0 {
			t.Fatalf("%s: got session cookies %v, want none", c.cause, got)
		}
	}
}

func TestSessionIsBound(t *testing.T) {
	w := newWorld(t, ann)
	shop, blog := w.site("/shop", ""), w.site("/blog", "")
	shop.Name, blog.Name = "shop/web", "blog/web"
	_, b := w.start(shop, blog, w.site("/client", `client_id: "other"`))
	nameFor := func(address string) string {
		other := oidctest.NewBrowser(t, b.Proxy)
		other.LogIn(address)
		return sessionCookies(other)[0]
	}
	b.LogIn(wiki + "/shop")
	b.Expect(wiki+"/shop", 200)
	b.Expect("https://WIKI.test:8443/shop", 200)
	name := sessionCookies(b)[0]
	value := b.Cookies[name]
	for _, address := range []string{"https://other.test/shop", "http://wiki.test/shop", wiki + "/blog", wiki + "/client"} {
		b.Cookies = map[string]string{nameFor(address): value}
		b.Expect(address, 302)
	}
	altered := []string{value[:len(value)-1], value + "A", ".", "a"}
	for i := 0; i < len(value); i += 17 {
		altered = append(altered, value[:i]+map[bool]string{true: "b", false: "a"}[value[i] == 'a']+value[i+1:])
	}
	for _, b.Cookies[name] = range altered {
		b.Expect(wiki+"/shop", 302)
	}
}

func TestSessionExpires(t *testing.T) {
	w := newWorld(t, ann)
	_, b := w.start(w.site("/", ""), w.site("/short", "session: {nanos: 200000000}"))
	began := time.Now().Truncate(time.Millisecond)
	b.LogIn(wiki + "/")
	testenv.Eventually(t, "the session expires", func() bool { return b.Get(wiki+"/short").Status == 302 })
	if took := time.Since(began); took < 200*time.Millisecond {
		t.Errorf("the session expired after %v, want 200ms", took)
	}
	if got := b.Get(wiki+"/", script...).Status; got != 200 {
		t.Errorf("the route with the longer session: got %d, want 200", got)
	}
}

func randomGroups(n int) (groups []string) {
	for range n {
		groups = append(groups, rand.Text())
	}
	return groups
}

func TestRoutesShareASession(t *testing.T) {
	groups := append(randomGroups(700), "staff", "api", "later")
	w := newWorld(t, behavior{Claims: object{"groups": groups, "role": "dev"}, UserInfo: object{"email": "ann@example.com"}})
	office := w.site("/admin", `claims: {name: "groups" values: "admin"}`)
	closed := w.site("/closed", "")
	closed.Route.Ip = &resourcev1.AddressFilter{Allow: []string{"192.0.2.0/24"}}
	root := w.site("/", staffOnly+`claims: {name: "role" values: "dev"}`)
	p, b := w.start(closed, root, office, w.site("/api", `claims: {name: "groups" values: "api"} scopes: "extra"`+userEmail))
	if got := b.Get(wiki).Location; !strings.Contains(got, "scope=email+extra+openid+profile&") {
		t.Errorf("got %s, want the scopes of all routes", got)
	}
	if got := b.LogIn(wiki + "/").Header["Set-Cookie"]; len(got) != 1 || len(got[0]) > 600 {
		t.Errorf("got %q, want one small cookie", got)
	}
	b.Expect(wiki+"/api", 200, `user=["ann@example.com"]`)
	page := b.Expect(wiki+"/admin", 403, "claim groups", `<a href="/.pyserve/oidc/logout">Log out</a>`)
	if p.Proxy.Failed(page.Header.Get("X-Request-ID")) == nil {
		t.Error("the 403 is not recorded")
	}

	changed, _ := w.start(root, w.site("/later", `claims: {name: "groups" values: "later"}`),
		w.site("/role", `claims: {name: "role" values: "boss"}`), w.site("/name", `claim_headers: {header: "X-User" claim: "name"}`),
		w.site("/sub", `claim_headers: {header: "X-User" claim: "sub"}`))
	b.Proxy = changed.Address
	b.Expect(wiki+"/", 302) // a renewal for the other routes, which the user abandons
	b.Expect(wiki+"/", 200)
	b.Expect(wiki+"/sub", 200, `user=["`)
	b.Expect(wiki+"/role", 403)
	b.Expect(wiki+"/name", 302)
	b.LogIn(wiki + "/later")
	b.Expect(wiki+"/later", 200)
	b.Expect(wiki+"/name", 200, "user=[]")

	b.Proxy = p.Address
	b.Expect(wiki+filter.LogoutPath, 200, "Logged out") // not handled by /closed
}

func TestManyGroupsInAHeader(t *testing.T) {
	groups := randomGroups(300)
	w := newWorld(t, behavior{Claims: object{"groups": groups}})
	site := w.site("/", `claim_headers: {header: "X-Groups" claim: "groups"}`)
	p, b := w.start(site)
	b.LogIn(wiki + "/")
	b.Expect(wiki+"/", 200, `groups=["`+strings.Join(groups, ",")+`"] cookie=[]`)

	w.provider.Set(ann)
	second := oidctest.NewBrowser(t, p.Address)
	callback := b.Authorize(wiki + filter.LoginPath)
	if b.Expect(callback, 302); len(sessionCookies(b)) != 1 {
		t.Errorf("after a smaller session: got cookies %v, want one", sessionCookies(b))
	}
	w.provider.Set(behavior{Claims: object{"groups": randomGroups(1500)}})
	second.Expect(second.Authorize(wiki+"/"), 502, "remove a claim from claim_headers")
}

func TestUnverifiedEmail(t *testing.T) {
	for _, verified := range []any{false, "false"} {
		w := newWorld(t, behavior{Claims: object{"email": "ann@example.com"}, UserInfo: object{"email_verified": verified}})
		_, b := w.start(w.site("/", ""), w.site("/header", userEmail), w.site("/claim", `claims: {name: "email" values: "ann@example.com"}`),
			w.site("/any", userEmail+`claims: {name: "email_verified" values: ["false", "true"]}`))
		b.LogIn(wiki + "/")
		b.Expect(wiki+"/", 200)
		b.Expect(wiki+"/header", 403, "email_verified")
		b.Expect(wiki+"/claim", 403, "email_verified")
		b.Expect(wiki+"/any", 200, "ann@example.com")
	}
}

func TestProviderVariants(t *testing.T) {
	for name, c := range map[string]struct {
		provider behavior
		logout   string // prefix of the redirect
	}{
		"Google": {behavior{Metadata: object{"issuer": "https://accounts.google.com"}, Claims: object{"iss": "accounts.google.com"}}, ""},
		"Entra ID": {behavior{
			Metadata: object{"issuer": "https://entra.test/{tenantid}/v2.0", "end_session_endpoint": "https://entra.test/logout?p=1"},
			Claims:   object{"iss": "https://entra.test/42/v2.0", "tid": "42"},
		}, "https://entra.test/logout?client_id=wiki&id_token_hint=ey"},
		"Okta": {behavior{Metadata: object{"end_session_endpoint": "https://okta.test/oauth2/v1/logout"}},
			"https://okta.test/oauth2/v1/logout?client_id=wiki&id_token_hint=ey"},
		"trailing slash":             {behavior{Metadata: object{"issuer": "https://a.test/"}, Claims: object{"iss": "https://a.test/"}}, ""},
		"client with secret in body": {behavior{SecretInBody: true}, ""},
		"only secret in body": {behavior{
			SecretInBody: true, Metadata: object{"token_endpoint_auth_methods_supported": []string{"client_secret_post"}},
		}, ""},
	} {
		w := newWorld(t, c.provider)
		_, b := w.start(w.site("/", ""))
		b.LogIn(wiki + "/")
		b.Expect(wiki+"/", 200)
		page := b.Get(wiki + filter.LogoutPath)
		if !strings.HasPrefix(page.Location, c.logout) || (page.Status == 200) != (c.logout == "") || len(b.Cookies) > 0 {
			t.Errorf("%s: logout: got %+v and cookies %v, want %q and none", name, page, b.Cookies, c.logout)
		}
	}
}

func TestOtherRoutesNeverSeeLoginCookies(t *testing.T) {
	w := newWorld(t, ann)
	service, copies := nodetest.NewRecorder(t, proxytest.EmptyAnswer), nodetest.NewRecorder(t, proxytest.EmptyAnswer)
	forward := proxytest.To("/forward", w.port)
	forward.Route.Auth = &resourcev1.Auth{Method: &resourcev1.Auth_Forward{
		Forward: &resourcev1.ForwardAuth{Url: fmt.Sprintf("http://127.0.0.1:%d/", service.Port())},
	}}
	forward.MirrorPort = copies.Port()
	mirrors := mirror.NewSender()
	defer mirrors.Close()
	p := proxytest.StartWith(t, proxytest.Settings{Trusted: []string{"127.0.0.0/8"}, Options: proxy.Options{Mirrors: mirrors}},
		w.site("/private", "", "wiki.test"), proxytest.RootSite(w.port), forward)
	b := oidctest.NewBrowser(t, p.Address)
	b.LogIn(wiki + "/private")
	b.Expect(wiki+"/public", 200, "cookie=[]")
	b.Expect(wiki+"/forward", 200, "cookie=[]")
	if got := service.Head(t) + copies.Head(t); strings.Contains(got, "Cookie") {
		t.Errorf("the auth service and the mirror got %s, want no cookies", got)
	}
	b.Expect("https://blog.test"+filter.CallbackPath, 200, filter.CallbackPath, filter.LoginCookiePrefix)
}

func TestOpenRoutesRemoveClaimHeaders(t *testing.T) {
	w := newWorld(t, ann)
	_, b := w.start(w.site("/private", userEmail, "wiki.test"), proxytest.RootSite(w.port))
	for address, want := range map[string]string{wiki + "/public": "user=[]", "https://blog.test/": `user=["root" "root"]`} {
		if got := b.Get(address, "X-User", "root", "X_User", "root").Body; !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", address, got, want)
		}
	}
}

func TestSessionsAndCaches(t *testing.T) {
	w := newWorld(t, ann)
	site := w.site("/", userEmail)
	site.Route.Cache = &resourcev1.Cache{}
	p, b := w.start(site)
	const personal, public = wiki + "/?cache=max-age=60", wiki + "/?cache=public,max-age=60"
	b.LogIn(personal)
	for address, want := range map[string]string{personal: "max-age=60, private", public: "public,max-age=60", wiki: "private"} {
		if got := b.Expect(address, 200, "ann@").Header.Get("Cache-Control"); got != want {
			t.Errorf("%s: got Cache-Control %q, want %q", address, got, want)
		}
	}
	w.provider.Set(behavior{Claims: object{"sub": "bob", "email": "bob@example.com"}})
	bob := oidctest.NewBrowser(t, p.Address)
	bob.LogIn(public)
	bob.Expect(personal, 200, "bob@")
}

func TestUnavailableProvider(t *testing.T) {
	w := newWorld(t, ann)
	site := w.site("/", staffOnly)
	p, b := w.start(site, proxytest.To("/public", w.port))
	b.LogIn(wiki + "/")

	waiting := oidctest.NewBrowser(t, p.Address)
	callback := waiting.Authorize(wiki + "/")
	var hangs atomic.Bool
	release, done := make(chan struct{}), make(chan struct{})
	w.provider.Set(behavior{Intercept: func(w http.ResponseWriter, _ *http.Request) bool {
		hangs.Store(true)
		<-release
		w.WriteHeader(http.StatusServiceUnavailable)
		return true
	}})
	go func() {
		defer close(done)
		waiting.Get(callback)
	}()
	testenv.Eventually(t, "the provider hangs", hangs.Load)
	restarted, fresh := w.start(site)
	for _, b.Proxy = range []string{p.Address, restarted.Address} {
		b.Expect(wiki+"/", 200)
	}
	oidctest.NewBrowser(t, p.Address).Expect(wiki+"/public", 200)
	close(release)
	<-done

	page := fresh.Expect(wiki+"/", 503, "discovery document")
	if why := restarted.Proxy.Failed(page.Header.Get("X-Request-ID")); !strings.Contains(why.Error, "status 503") {
		t.Errorf("got why %+v, want the provider's status", why)
	}
	if b.Expect(wiki+filter.LogoutPath, 200); len(b.Cookies) > 0 {
		t.Errorf("after the logout: got cookies %v, want none", b.Cookies)
	}
}

func TestRateLimitPerSession(t *testing.T) {
	w := newWorld(t, ann)
	site := w.site("/", "")
	site.Route.RateLimit = &resourcev1.RateLimit{
		Requests: 2, Burst: 2, Per: durationpb.New(time.Hour), Key: resourcev1.RateKey_RATE_KEY_USER,
	}
	p, _ := w.start(site)
	for _, user := range []string{"ann", "bob", "eve"} {
		w.provider.Set(behavior{Claims: object{"sub": user}})
		b := oidctest.NewBrowser(t, p.Address)
		b.LogIn(wiki + "/")
		for _, status := range []int{200, 200, 429} {
			b.Expect(wiki+"/", status)
		}
	}
	b := oidctest.NewBrowser(t, p.Address)
	for _, status := range []int{400, 400, 429} {
		b.Expect(wiki+filter.CallbackPath+"?state=a", status)
	}
}

func TestExplainLogin(t *testing.T) {
	w := newWorld(t, ann)
	p, _ := w.start(w.site("/app", ""))
	for head, want := range map[string]int{
		"/app HTTP/1.1": 401, "/app HTTP/1.1\r\nAccept: text/html": 302, filter.CallbackPath + " HTTP/1.1": 400, filter.LogoutPath + " HTTP/1.1": 200,
	} {
		if e := p.Proxy.Explain(p, []byte("GET "+head+"\r\nHost: wiki.test\r\n\r\n"), true); e.Status != want || e.EndedBy != "auth" {
			t.Errorf("%q: got %+v, want %d from auth", head, e, want)
		}
	}
}
