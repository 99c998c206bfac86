package e2e

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest/oidctest"
)

const wikiURL = "http://wiki.test/"

// loginConfig returns a config in which every route requires a login.
func loginConfig(provider *oidctest.Provider, page string) string {
	return fmt.Sprintf(`server:
  defaults:
    auth: {oidc: {discovery_url: %q, client_id: wiki, client_secret_file: wiki.secret, claims: {sub: ann}}}
  reverse_proxy:
    - {hosts: [wiki.test], respond: {body: %s}}
`, provider.DiscoveryURL, page)
}

// expectSession checks the status of the wiki on each node.
func expectSession(b *oidctest.Browser, when string, want int, nodes ...*daemon) {
	b.T.Helper()
	for _, n := range nodes {
		if b.Proxy = n.listen; b.Get(wikiURL).Status != want {
			b.T.Errorf("%s, on %s: got %+v, want %d", when, n.name, b.Get(wikiURL), want)
		}
	}
}

func TestSessions(t *testing.T) {
	t.Parallel()
	provider := oidctest.NewProvider(t, oidctest.Behavior{})
	c := newCluster(t)
	accessLog := filepath.Join(c.dir, "access.log")
	n1, n2 := c.addNode("n1"), c.addNode("n2", "--access-log", accessLog)
	for _, n := range c.nodes {
		c.start(n)
		c.connected(n.name)
	}
	c.write("wiki.secret", oidctest.Secret+"\n")
	c.mustApply(loginConfig(provider, "one"))
	b := oidctest.NewBrowser(t, n1.listen)
	callback := b.Authorize(wikiURL)
	b.Proxy = n2.listen
	b.Expect(callback, http.StatusFound)
	c.mustApply(loginConfig(provider, "two"))
	expectSession(b, "after an apply", http.StatusOK, n1, n2)
	eventually(t, "the callback is logged without its code", func() string {
		if log := read(t, accessLog); !strings.Contains(log, "code=***") || !strings.Contains(log, "state=***") {
			return log
		}
		return ""
	})

	shop := c.addTeam("shop")
	shop("apply", c.teamFile("shop", "respond: {body: shop}")).must(t, 0)
	b.LogIn("http://shop.test/")
	b.Expect("http://shop.test/", http.StatusOK, "shop")
	for _, r := range []result{
		shop("get", "config"), shop("get", "routes", "-o", "json"), shop("explain", "http://shop.test/"), c.ctl("get", "config"),
	} {
		if strings.Contains(r.stdout+r.stderr, oidctest.Secret) || r.stdout == "" {
			t.Errorf("got %+v, want output without the client secret", r)
		}
	}
	shop("session", "rotate").expect(t, 2)

	c.ctl("session", "rotate").must(t, 0, "ended all sessions, on 2 nodes")
	expectSession(b, "after session rotate", http.StatusFound, n1, n2)
	b.LogIn(wikiURL)
	expectSession(b, "after a new login", http.StatusOK, n1, n2)
}

func TestSessionsSurviveFailures(t *testing.T) {
	t.Parallel()
	provider := oidctest.NewProvider(t, oidctest.Behavior{})
	c := newCluster(t, "n1", "n2")
	n1, n2 := c.node("n1"), c.node("n2")
	c.write("wiki.secret", oidctest.Secret)
	c.mustApply(loginConfig(provider, "one"))
	b := oidctest.NewBrowser(t, n1.listen)
	b.LogIn(wikiURL)

	identity := c.saveIdentity()
	c.ctl("backup", "pyserve.backup").must(t, 0)
	c.rebuildControl(identity)
	c.ctl("restore", "--yes", "pyserve.backup").must(t, 0)
	n3 := c.addNode("n3")
	c.start(n3)
	for _, n := range c.nodes {
		c.connected(n.name)
	}
	c.converged()
	eventually(t, "a new node accepts the session after a restore", func() string {
		if b.Proxy = n3.listen; b.Get(wikiURL).Status != http.StatusOK {
			return fmt.Sprint(b.Get(wikiURL))
		}
		return ""
	})
	expectSession(b, "after a restore", http.StatusOK, n1, n2)

	c.ctl("session", "rotate").must(t, 0, "on 3 nodes")
	c.ctl("restore", "--yes", "pyserve.backup").must(t, 0)
	c.converged()
	expectSession(b, "after a restore of a rotated key", http.StatusFound, n1, n2, n3)
	b.LogIn(wikiURL)

	controls := []*daemon{c.control, c.addControl("c2", c.control), c.addControl("c3", c.control)}
	c.controlsShow("c2", "c3", "control")
	c.leads(controls...).stop(t)
	c.leads(controls...)
	c.mustApply(loginConfig(provider, "two"))
	c.converged()
	expectSession(b, "after a leader change", http.StatusOK, n1, n2, n3)

	for _, d := range controls {
		d.kill()
	}
	n1.kill()
	c.start(n1)
	c.ready(n1)
	t.Cleanup(func() { // the harness tracks only the first process
		if found := replacedBy.FindStringSubmatch(n2.stderr.String()); found != nil {
			if pid, err := strconv.Atoi(found[1]); err == nil {
				syscall.Kill(pid, syscall.SIGKILL)
				awaitEnd(t, pid)
			}
		}
	})
	n2.signal(t, syscall.SIGUSR2)
	n2.logs(t, replacedLog)
	expectSession(b, "after a restart and SIGUSR2 without control nodes", http.StatusOK, n1, n2)
	b = oidctest.NewBrowser(t, n1.listen)
	callback := b.Authorize(wikiURL)
	b.Proxy = n2.listen
	b.Expect(callback, http.StatusFound)
	expectSession(b, "after a login without control nodes", http.StatusOK, n3)
}

func TestSessionsOfAStandaloneNode(t *testing.T) {
	t.Parallel()
	files := map[string]string{
		"config.yaml": loginConfig(oidctest.NewProvider(t, oidctest.Behavior{}), "one"), "wiki.secret": oidctest.Secret,
	}
	first := startAlone(t, files)
	b := oidctest.NewBrowser(t, first.listen)
	b.LogIn(wikiURL)
	first.replace(t)
	b.Expect(wikiURL, http.StatusOK)

	dataDir := filepath.Join(t.TempDir(), "data")
	start := func() {
		r := startReplaceable(t, files, "--config", "config.yaml", "--data-dir", dataDir)
		r.ready(t)
		b.Proxy = r.listen
	}
	start()
	b.LogIn(wikiURL) // another node has another key
	start()
	b.Expect(wikiURL, http.StatusOK)
	if info, err := os.Stat(filepath.Join(dataDir, "session.key")); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("session.key: got %v, %v, want mode 0600", info, err)
	}
}

func TestTeamsShareAnInheritedLogin(t *testing.T) {
	t.Parallel()
	provider := oidctest.NewProvider(t, oidctest.Behavior{})
	c := newCluster(t, "n1")
	c.write("wiki.secret", oidctest.Secret)
	c.write("denied.html", "<body>Sorry</body>")
	c.mustApply(loginConfig(provider, "one"))
	c.ctl("team", "create", "api", "--hosts", "wiki.test", "--paths", "/api").must(t, 0)
	c.write("api.yaml", "{team: api, server: {reverse_proxy: [{name: web, hosts: [wiki.test], path: /api, "+
		"respond: {body: api}, error_pages: {401: denied.html}}]}}")
	c.ctl("apply", "api.yaml").must(t, 0)

	b := oidctest.NewBrowser(t, c.node("n1").listen)
	page := b.Get(wikiURL+"api", "Sec-Fetch-Mode", "cors")
	if !strings.HasPrefix(page.Body, `<body>Sorry<p><a href="/.pyserve/oidc/login?`) {
		t.Errorf("got %+v, want the custom page with a link to the login", page)
	}
	b.LogIn(wikiURL)
	b.Expect(wikiURL+"api", http.StatusOK, "api")

	provider.Set(oidctest.Behavior{Claims: map[string]any{"aud": "other"}})
	for range 3 {
		b = oidctest.NewBrowser(t, b.Proxy)
		b.Expect(b.Authorize(wikiURL+"api"), http.StatusForbidden)
	}
	const series = `pyserve_logins_total{result="invalid_token",route="api/web"}`
	if got := metric(t, c.node("n1").admin, series); got != 3 {
		t.Errorf("%s = %g, want 3", series, got)
	}
	eventually(t, "the team sees the failing login", func() string {
		if r := c.ctl("status", "--strict", "--team", "api"); !strings.Contains(r.stdout, "login_failing") {
			return r.stdout + r.stderr
		}
		return ""
	})
}
