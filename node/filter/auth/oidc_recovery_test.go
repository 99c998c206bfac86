package auth_test

import (
	"crypto/rand"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"html"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/nodetest/oidctest"
	"github.com/pyserve/pyserve/node/nodetest/proxytest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// script holds the headers of a script's request.
var script = []string{"Accept", "*/*", "Sec-Fetch-Mode", "cors"}

func wantScriptStatus(t *testing.T, b *oidctest.Browser, address string, want int) {
	t.Helper()
	if got := b.Get(address, script...); got.Status != want {
		t.Errorf("a script's request for %s: got %d %q, want %d", address, got.Status, got.Body, want)
	}
}

// firstLink returns the URL of the first link of a page.
func firstLink(t *testing.T, page oidctest.Page) string {
	t.Helper()
	found := regexp.MustCompile(`href="(.*?)"`).FindStringSubmatch(page.Body)
	if found == nil {
		t.Fatalf("got %q, want a link", page.Body)
	}
	return wiki + html.UnescapeString(found[1])
}

func parameterOf(address, name string) string {
	u, _ := url.Parse(address)
	return u.Query().Get(name)
}

func TestIdentityHeadersAreRemovedOnOtherRoutes(t *testing.T) {
	w := newWorld(t, ann)
	key := strings.Repeat("k", 32)
	withKey := func(name, path, header string) proxytest.Site {
		s := proxytest.To(path, w.port)
		s.Name, s.Files = name, map[string]string{"keys": "monitor:" + key + "\n"}
		s.Route.Auth = &resourcev1.Auth{Method: &resourcev1.Auth_ApiKey{
			ApiKey: &resourcev1.ApiKeyAuth{Header: header, KeysFile: "keys"},
		}}
		return s
	}
	with := func(auth *resourcev1.Auth) proxytest.Site {
		s := proxytest.To("/identity", w.port)
		s.Route.Auth = auth
		return s
	}
	team := proxytest.To("/team", newWorld(t, ann).port)
	team.Name = "shop/web"

	for method, identifying := range map[string]proxytest.Site{
		"oidc": w.site("/identity", userEmail),
		"jwt": with(&resourcev1.Auth{Method: &resourcev1.Auth_Jwt{Jwt: &resourcev1.JwtAuth{
			JwksUrl: w.provider.URL, ClaimHeaders: []*resourcev1.ClaimHeader{{Header: "X-User", Claim: "sub"}},
		}}}),
		"forward": with(&resourcev1.Auth{Method: &resourcev1.Auth_Forward{Forward: &resourcev1.ForwardAuth{
			Url: w.provider.URL, ResponseHeaders: []string{"Cookie", "X-User"},
		}}}),
	} {
		identifying.Route.Hosts = []string{"*.test"}
		_, b := w.start(identifying, proxytest.RootSite(w.port), team, w.site("/reports", ""),
			withKey("api/v1", "/api", "X-API-Key"), withKey("own", "/own", "X-User"))
		b.LogIn(wiki + "/reports")
		b.Cookies["app"] = "1"
		for address, kept := range map[string]bool{
			wiki + "/": false, wiki + "/api": false, wiki + "/reports": false,
			wiki + "/own": true, wiki + "/team": true, "https://other.example/": true,
		} {
			got := b.Get(address, "X-User", key, "X-API-Key", key)
			if got.Status != 200 || strings.Contains(got.Body, key) != kept || !strings.Contains(got.Body, "app=1") {
				t.Errorf("%s, %s: got %d %s, want 200, the cookie, and X-User kept: %t", method, address, got.Status, got.Body, kept)
			}
		}
	}
}

func TestPageLoadRenewsTheSessionForOtherRoutes(t *testing.T) {
	for change, api := range map[string]string{
		"a new header":  `claim_headers: {header: "X-Groups" claim: "name"}`,
		"a new claim":   `claims: {name: "name" values: "Ann"}`,
		"a new scope":   `claims: {name: "role" values: "dev"} scopes: "role"`,
		"email_domains": `email_domains: "example.com"`,
	} {
		w := newWorld(t, ann)
		root := w.site("/", staffOnly)
		_, b := w.start(root, w.site("/api", `claims: {name: "role" values: "dev"}`))
		b.LogIn(wiki + "/")
		b.Expect(wiki+"/", 200)

		w.provider.Set(behavior{Claims: object{
			"groups": "staff", "name": "Ann", "role": "dev", "email": "ann@example.com", "email_verified": true,
		}})
		changed, _ := w.start(root, w.site("/api", api))
		b.Proxy = changed.Address
		wantScriptStatus(t, b, wiki+"/", 200) // caches the session
		t.Log(change)
		b.LogIn(wiki + "/")
		b.Expect(wiki+"/", 200)
		wantScriptStatus(t, b, wiki+"/api", 200)
	}
}

func TestPageLoadRenewsASessionThatHasExpiredForAnotherRoute(t *testing.T) {
	w := newWorld(t, ann)
	_, b := w.start(w.site("/", ""), w.site("/api", "session: {nanos: 50000000}"))
	b.LogIn(wiki + "/")
	testenv.Eventually(t, "the session expires", func() bool { return b.Get(wiki+"/api", script...).Status == 401 })
	b.LogIn(wiki + "/")
}

func TestFailedRenewalKeepsTheSession(t *testing.T) {
	w := newWorld(t, ann)
	_, b := w.start(w.site("/", ""))
	b.LogIn(wiki + "/")

	changed, _ := w.start(w.site("/", ""), w.site("/api", staffOnly))
	b.Proxy = changed.Address
	w.provider.Set(responds("/token", 500, ""))
	b.LogIn(wiki + "/page")
	b.Expect(wiki+"/page", 200)
}

func TestValidSessionSeesNoLoginError(t *testing.T) {
	var redeemed atomic.Int32
	w := newWorld(t, behavior{Intercept: func(_ http.ResponseWriter, r *http.Request) bool {
		if r.URL.Path == "/token" {
			redeemed.Add(1)
		}
		return false
	}})
	_, b := w.start(w.site("/", ""))
	first := b.Authorize(wiki + "/first")
	b.Expect(first, 302)
	second := b.Authorize(wiki + filter.LoginPath + "?return=/second")
	b.Expect(second, 302)

	for callback, want := range map[string]string{
		first: "/first", second: "/second", second + "&error=access_denied": "/second",
		wiki + filter.CallbackPath + "?state=old&code=1": "/",
	} {
		if got := b.Expect(callback, 302).Location; strings.TrimPrefix(got, wiki) != want {
			t.Errorf("got a redirect to %s, want %s", got, want)
		}
	}
	if got := redeemed.Load(); got != 2 {
		t.Errorf("got %d calls of the token endpoint, want 2", got)
	}
}

func TestInheritedLoginIsShared(t *testing.T) {
	w := newWorld(t, ann)
	inherited, own := w.site("/api", userEmail), w.site("/own", userEmail)
	inherited.Name, own.Name = "api/web", "blog/web"
	inherited.Route.Auth.GetOidc().ClientSecretFile += model.InheritedSuffix
	inherited.Files = map[string]string{"secret" + model.InheritedSuffix: oidctest.Secret}
	_, b := w.start(w.site("/", userEmail), inherited, own)

	b.LogIn(wiki + "/")
	wantScriptStatus(t, b, wiki+"/api", 200)
	wantScriptStatus(t, b, wiki+"/own", 401)
}

func TestServiceWorkerNavigation(t *testing.T) {
	w := newWorld(t, ann)
	_, b := w.start(w.site("/", ""))
	for accept, want := range map[string]int{"text/html,*/*": 302, "*/*": 401} {
		if got := b.Get(wiki, "Sec-Fetch-Mode", "same-origin", "Accept", accept).Status; got != want {
			t.Errorf("Accept: %s: got %d, want %d", accept, got, want)
		}
	}
}

func TestRejectionsLinkToTheLogin(t *testing.T) {
	w := newWorld(t, ann)
	_, b := w.start(w.site("/", ""), w.site("/api", `client_id: "api"`))
	page := b.Get(wiki+"/api/items", "Sec-Fetch-Mode", "cors", "Referer", wiki+"/app?tab=2")
	if got := b.Expect(b.Authorize(firstLink(t, page)), 302).Location; got != wiki+"/app?tab=2" {
		t.Errorf("the link returns to %s, want the script's page", got)
	}
	wantScriptStatus(t, b, wiki+"/api/items", 200)

	var body struct {
		URL string `json:"login_url"`
	}
	page = b.Get(wiki+"/x", "Accept", "application/json")
	if err := json.Unmarshal([]byte(page.Body), &body); err != nil || parameterOf(body.URL, "return") != "/x" {
		t.Errorf("got %q and %v, want JSON with login_url", page.Body, err)
	}
	if got := b.Get(wiki+"/x", script...).Body; !strings.Contains(got, "Log in: "+filter.LoginPath) {
		t.Errorf("got %q, want the login URL", got)
	}
}

func TestLoginURL(t *testing.T) {
	w := newWorld(t, ann)
	p, _ := w.start(w.site("/", ""), w.site("/other", `client_id: "other"`))
	for target, want := range map[string]string{
		"/a?b=c": "/a?b=c", "/other/x": "/other/x", "/a b": "/a%20b", "//other.test": "//other.test",
		"": "/", "https://other.test/": "/", ".other.test": "/", "@other.test": "/", "/a\r\nX: y": "/",
		filter.LoginPath: "/", "/x/.." + filter.LogoutPath: "/",
	} {
		b := oidctest.NewBrowser(t, p.Address)
		callback := b.Authorize(wiki + filter.LoginPath + "?return=" + url.QueryEscape(target))
		if got := b.Expect(callback, 302).Location; got != wiki+want {
			t.Errorf("%q: returns to %s, want %s", target, got, wiki+want)
		}
		b.Expect(wiki+want, 200)
	}
}

func TestWrongAccountCanBeChanged(t *testing.T) {
	for want, prompts := range map[string][]string{"select_account": nil, "login": {"none", "login"}} {
		w := newWorld(t, behavior{Metadata: object{"prompt_values_supported": prompts}})
		_, b := w.start(w.site("/", staffOnly))
		b.LogIn(wiki + "/page")
		link := firstLink(t, b.Expect(wiki+"/page", 403, "claim groups is missing"))
		if got := parameterOf(b.Get(link).Location, "prompt"); got != want {
			t.Errorf("got the prompt %q, want %q", got, want)
		}

		w.provider.Set(behavior{Claims: object{"groups": "guests"}})
		b.Expect(b.Authorize(link), 302)
		b.Expect(wiki+"/page", 403, "other values")
		w.provider.Set(ann)
		b.Expect(b.Authorize(link), 302)
		b.Expect(wiki+"/page", 200)
	}
}

func TestLongLinksFitInHeaders(t *testing.T) {
	w := newWorld(t, behavior{Metadata: object{"end_session_endpoint": "http://id.test/logout"}})
	p, _ := w.start(w.site("/", ""))
	random := strings.Join(randomGroups(200), "")
	for length := 100; length < len(random); length += 350 {
		b := oidctest.NewBrowser(t, p.Address)
		address := wiki + "/explore?q=" + random[:length]
		for _, page := range []oidctest.Page{b.Get(address), b.Get(b.Authorize(address))} {
			if size := len(fmt.Sprint(page.Header)); page.Status != 302 || size > 3900 {
				t.Errorf("a query of %d bytes: got %d with %d bytes of headers, want a redirect below 4 KiB", length, page.Status, size)
			}
		}
	}
}

func TestOptionalUserInfoMayFail(t *testing.T) {
	for _, status := range []int{401, 500} {
		failing := responds("/userinfo", status, "")
		failing.Claims = ann.Claims
		w := newWorld(t, failing)
		p, b := w.start(w.site("/", staffOnly+userEmail), w.site("/name", `claim_headers: {header: "X-User" claim: "name"}`))
		b.LogIn(wiki + "/")
		b.Expect(wiki+"/", 200, "ann@example.com")

		b = oidctest.NewBrowser(t, p.Address)
		b.Expect(b.Authorize(wiki+"/name"), 502, "UserInfo", wiki+filter.CallbackPath)
	}
}

func TestEmailDomains(t *testing.T) {
	const lenient = `claims: {name: "email_verified" values: ["false", "true"]}`
	w := newWorld(t, ann)
	p, _ := w.start(w.site("/", `email_domains: "wiki.example"`), w.site("/lenient", `email_domains: "wiki.example" `+lenient))
	for _, c := range []struct {
		email, verified any
		strict, lenient int
	}{
		{"ann@wiki.example", true, 200, 200},
		{"Ann@WIKI.example", "true", 200, 200},
		{"ann@wiki.example", false, 403, 200},
		{"ann@wiki.example", nil, 403, 200},
		{"ann@sub.wiki.example", true, 403, 403},
		{"ann@notwiki.example", true, 403, 403},
		{"ann@wiki.example@other.example", true, 403, 403},
		{"ann@wİki.example", true, 403, 403},
		{"wiki.example", true, 403, 403},
		{nil, true, 403, 403},
	} {
		w.provider.Set(behavior{Claims: object{"email": c.email, "email_verified": c.verified}})
		b := oidctest.NewBrowser(t, p.Address)
		b.LogIn(wiki + "/")
		if got := [2]int{b.Get(wiki).Status, b.Get(wiki + "/lenient").Status}; got != [2]int{c.strict, c.lenient} {
			t.Errorf("%v, verified: %v: got %v, want %d and %d", c.email, c.verified, got, c.strict, c.lenient)
		}
	}
}

func TestKeysOfAnObjectClaim(t *testing.T) {
	roles := object{"admin": object{"42": "example.com"}, "former": object{}, "flag": false}
	w := newWorld(t, behavior{Claims: object{"roles": roles}})
	var sites []proxytest.Site
	for role := range roles {
		sites = append(sites, w.site("/"+role, `claims: {name: "roles" values: "`+role+`"}`))
	}
	_, b := w.start(sites...)
	b.LogIn(wiki + "/admin")
	b.Expect(wiki+"/admin", 200)
	b.Expect(wiki+"/former", 403)
	b.Expect(wiki+"/flag", 403)
}

func TestLogoutHint(t *testing.T) {
	large := object{"padding": strings.Join(randomGroups(120), "")}
	for _, c := range []struct {
		endpoint string
		claims   object
		want     bool
	}{{"/end_session", nil, true}, {"/end_session", large, false}, {"/oauth2/v1/logout", large, true}} {
		w := newWorld(t, behavior{Claims: c.claims, Metadata: object{"end_session_endpoint": "https://id.test" + c.endpoint}})
		_, b := w.start(w.site("/", ""))
		b.LogIn(wiki + "/")
		if got := parameterOf(b.Get(wiki+filter.LogoutPath).Location, "id_token_hint") != ""; got != c.want {
			t.Errorf("%s, large token: %t: got a hint: %t, want %t", c.endpoint, c.claims != nil, got, c.want)
		}
	}

	const given = "https://id.test/bye?to=a%20b&client=x"
	w := newWorld(t, behavior{Metadata: object{"end_session_endpoint": "https://id.test/end_session"}})
	_, b := w.start(w.site("/", ""), w.site("/app", `logout_url: "`+given+`"`))
	b.LogIn(wiki + "/")
	if got := b.Get(wiki + filter.LogoutPath).Location; got != given {
		t.Errorf("with logout_url: got %s, want %s", got, given)
	}
}

func TestPrivateCA(t *testing.T) {
	w := newWorld(t, ann)
	secure := httptest.NewTLSServer(w.provider)
	defer secure.Close()
	w.provider.Set(behavior{UserInfo: ann.Claims, Metadata: object{
		"jwks_uri": secure.URL + "/keys", "token_endpoint": secure.URL + "/token", "userinfo_endpoint": secure.URL + "/userinfo",
	}})
	trusting := w.site("/trusting", staffOnly)
	trusting.Route.Auth.GetOidc().CaPem = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw})
	_, b := w.start(trusting, w.site("/", `client_id: "other"`))

	b.Expect(wiki+"/", 503)
	b.LogIn(wiki + "/trusting")
	b.Expect(wiki+"/trusting", 200)
}

func TestExpiredSessionsLockNobodyOut(t *testing.T) {
	w := newWorld(t, ann)
	site := w.site("/", "")
	site.Route.RateLimit = &resourcev1.RateLimit{
		Requests: 3, Burst: 3, Per: durationpb.New(time.Hour), Key: resourcev1.RateKey_RATE_KEY_USER,
	}
	p, user := w.start(site)
	user.LogIn(wiki + "/")

	for want, cookies := range map[int]map[string]string{429: {"theme": "dark"}, 401: {sessionCookies(user)[0]: "expired"}} {
		tab := oidctest.NewBrowser(t, p.Address)
		tab.Cookies = cookies
		for range 5 {
			tab.Get(wiki, script...)
		}
		wantScriptStatus(t, tab, wiki, want)
	}
	wantScriptStatus(t, user, wiki, 200)
	oidctest.NewBrowser(t, p.Address).LogIn(wiki + "/")
}

func TestResponsesStayPrivate(t *testing.T) {
	w := newWorld(t, ann)
	for _, c := range []struct{ cacheControl, other, want string }{
		{"max-age=600", "CDN-Cache-Control", "max-age=600, private"},
		{"s-maxage=600", "Surrogate-Control", "private"},
		{`private="a,b", max-age=1`, "Cloudflare-CDN-Cache-Control", "max-age=1, private"},
		{"no-store", "CDN-Cache-Control", "no-store"},
		{"public, max-age=600", "CDN-Cache-Control", "public, max-age=600"},
	} {
		site := w.site("/", "")
		site.Route.ResponseHeaders = &resourcev1.FieldEdits{Set: []*resourcev1.Field{
			{Name: "Cache-Control", Value: c.cacheControl}, {Name: c.other, Value: "max-age=600"},
		}}
		_, b := w.start(site)
		b.LogIn(wiki + "/")
		h := b.Expect(wiki+"/", 200).Header
		if got := h.Get("Cache-Control"); got != c.want {
			t.Errorf("%s: got Cache-Control %q, want %q", c.cacheControl, got, c.want)
		}
		if kept := h.Get(c.other) != ""; kept != strings.HasPrefix(c.want, "public") {
			t.Errorf("%s: %s is kept: %t, want that only for a public response", c.cacheControl, c.other, kept)
		}
	}
}

func TestLoginResults(t *testing.T) {
	w := newWorld(t, behavior{SecretInBody: true, Claims: ann.Claims})
	p, b := w.start(w.site("/", staffOnly))
	b.LogIn(wiki + "/")

	b = oidctest.NewBrowser(t, p.Address)
	b.Get(withParameter(b.Authorize(wiki+"/"), "code", rand.Text()))
	b.Get(b.Authorize(wiki+"/") + "&error=access_denied")
	b.Get(wiki + filter.CallbackPath)
	for _, provider := range []behavior{
		responds("/token", 401, `{"error": "invalid_client"}`), responds("/token", 500, ""), {Claims: object{"aud": "x"}}, {},
	} {
		w.provider.Set(provider)
		b.Get(b.Authorize(wiki + "/"))
	}

	want := map[string]uint64{
		"success": 1, "code_rejected": 1, "denied": 1, "invalid_callback": 1,
		"client_rejected": 1, "provider_failed": 1, "invalid_token": 1, "forbidden": 1,
	}
	login := p.OnlyRoute().Login()
	if got := login.Counts(); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	var failed []bool
	for _, l := range login.Recent() {
		failed = append(failed, l.GetFailure() != "")
	}
	if want := []bool{false, true, true, true, false}; !slices.Equal(failed, want) {
		t.Errorf("recent failures: got %v, want %v", failed, want)
	}
}

func TestUnauthorizedClientMayMeanABadCode(t *testing.T) {
	for expected, want := range map[string]string{oidctest.Secret: "code_rejected", "other": "client_rejected"} {
		w := newWorld(t, behavior{Intercept: func(w http.ResponseWriter, r *http.Request) bool {
			if r.URL.Path != "/token" {
				return false
			}
			_, secret, _ := r.BasicAuth()
			secret, _ = url.QueryUnescape(secret)
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(http.StatusBadRequest)
			fmt.Fprintf(w, `{"error": "unauthorized_client", "error_description": "%t"}`, secret == expected)
			return true
		}})
		p, b := w.start(w.site("/", ""))
		b.Get(b.Authorize(wiki + "/"))
		if got := p.OnlyRoute().Login().Counts(); got[want] != 1 {
			t.Errorf("the provider expects the secret %q: got %v, want %s", expected, got, want)
		}
	}
}
