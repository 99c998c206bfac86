package e2e

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/gorilla/websocket"

	"github.com/pyserve/pyserve/cluster/testenv"
)

// startOIDCProvider starts npm's oidc-provider with a client for a site, and returns its issuer URL.
func startOIDCProvider(t *testing.T, site string) string {
	t.Helper()
	program := testenv.Tool(t, "node")
	script, err := filepath.Abs("oidcprovider/provider.js")
	if _, missing := os.Stat("oidcprovider/node_modules/oidc-provider"); err != nil || missing != nil {
		testenv.Unavailable(t, "oidc-provider is not installed; .ci/install installs it")
	}
	p := launch(t, command{name: "oidc-provider", program: program, args: []string{script, site + "/.pyserve/oidc/callback"}})
	testenv.Poll(t, 4*patience, maxPoll, "the provider starts", func() string {
		if !strings.Contains(p.stdout.String(), "issuer ") {
			return "it has printed " + p.stderr.String()
		}
		return ""
	})
	return regexp.MustCompile(`issuer (\S+)`).FindStringSubmatch(p.stdout.String())[1]
}

// newTab opens a tab that shares the browser's cookies.
func (b *browser) newTab() dashboardTab {
	b.t.Helper()
	var target struct{ TargetID string }
	b.call("Target.createTarget", map[string]any{"url": "about:blank"}, &target)
	conn, _, err := websocket.DefaultDialer.Dial(fmt.Sprintf("ws://%s/devtools/page/%s", b.conn.RemoteAddr(), target.TargetID), nil)
	if err != nil {
		b.t.Fatal(err)
	}
	b.t.Cleanup(func() { conn.Close() })
	return dashboardTab{browser: &browser{t: b.t, conn: conn}}
}

// TestLoginInABrowser logs in through a load balancer that terminates TLS and sends each step to another node.
func TestLoginInABrowser(t *testing.T) {
	testenv.Tool(t, "chromium")
	t.Parallel()
	c := &cluster{t: t, dir: t.TempDir(), controlFlags: []string{"--dashboard", "open"}}
	c.begin("start", "callback", "session")
	var logins atomic.Int32
	sessionCookie := regexp.MustCompile(`__Host-pyserve_oidc_[0-9a-f]+=`)
	balancer := httptest.NewTLSServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		step := "start"
		if r.In.URL.Path == "/.pyserve/oidc/callback" {
			step = "callback"
			logins.Add(1)
		} else if sessionCookie.MatchString(r.In.Header.Get("Cookie")) {
			step = "session"
		}
		r.SetXForwarded()
		r.Out.URL.Scheme, r.Out.URL.Host = "http", c.node(step).listen
	}})
	t.Cleanup(func() {
		balancer.CloseClientConnections()
		balancer.Close()
	})
	site := strings.Replace(balancer.URL, "127.0.0.1", "localhost", 1) // another site than the provider, for SameSite
	issuer := startOIDCProvider(t, site)
	app := newBackend(t, "app")
	c.write("wiki.secret", "secret-of-the-wiki\n")
	client := fmt.Sprintf("discovery_url: '%s/.well-known/openid-configuration', client_id: wiki, client_secret_file: wiki.secret, "+
		"scopes: [email, groups], claims: {groups: [staff]}, claim_headers: {X-User: email}", issuer)
	c.mustApply(fmt.Sprintf(`server:
  trusted_proxies: [127.0.0.1]
  reverse_proxy:
    - {path: /, backends: [%[2]s], auth: {oidc: {%[1]s}}}
    - {path: /app, backends: [%[3]s], auth: {oidc: {%[1]s}}}
    - {path: /short, backends: [%[3]s], auth: {oidc: {%[1]s, session: 2s}}}
`, client, c.control.admin, app.address()))

	chromium := startBrowser(t, "--ignore-certificate-errors")
	one, two := chromium.newTab(), chromium.newTab()
	logIn := func(tab dashboardTab, user, returnsTo string) {
		t.Helper()
		tab.shows("h1", "Provider login")
		tab.open(tab.evaluate("location.href") + "?user=" + user)
		tab.holds(fmt.Sprintf("location.href === %q", site+returnsTo))
	}
	statusOf := func(path string) string {
		return fmt.Sprintf(`(r => (r.open("GET", %q, false), r.send(), r.status))(new XMLHttpRequest())`, path)
	}
	one.open(site + "/app/one?a=1")
	two.open(site + "/app/two")
	logIn(two, "ann", "/app/two")
	logIn(one, "ann", "/app/one?a=1")
	for _, tab := range []dashboardTab{one, two} {
		tab.shows("body", "ann@example.com")
	}
	if got := one.text("body") + one.evaluate("document.cookie"); strings.Contains(got, "pyserve_oidc") {
		t.Errorf("the backend or a script sees a login cookie: %s", got)
	}

	one.holds(fmt.Sprint(statusOf("/short"), " === ", http.StatusUnauthorized))
	before := logins.Load()
	one.open(site + "/short/page")
	if one.shows("body", `"/page"`, "ann@example.com"); logins.Load() == before {
		t.Error("an expired session was accepted without a new login")
	}

	two.open(site + "/")
	two.shows(".sidebar footer", "Live")
	two.open("about:blank")

	one.open(site + "/.pyserve/oidc/logout")
	one.shows("h1", "Provider logout")
	one.evaluate(`(f => fetch(f.action, {method: "POST", body: new URLSearchParams([...new FormData(f), ["logout", "yes"]])}))` +
		`(document.forms[0]).then(r => window.loggedOut = r.ok)`)
	one.holds("window.loggedOut")
	one.open(site + "/app")
	logIn(one, "guest", "/app")
	one.shows("body", "403 Forbidden", "claim groups")
	one.open(one.evaluate(`document.querySelector("a[href$=logout]").href`))
	one.shows("h1", "Provider logout")
}
