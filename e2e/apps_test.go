package e2e

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"
	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/cluster/testenv/docstest"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
)

// TestAppsFirstWeek takes the manual's configs through a user's first week on one machine, with real
// applications. Visitors request each site from when it is added, and none may fail until the restart.
func TestAppsFirstWeek(t *testing.T) {
	if os.Getenv("PYSERVE_APPS") == "" {
		t.Skip("run by make test-apps")
	}
	w := &firstWeek{runDir: newRunDir(t), ca: certtest.New(t)}
	w.tab = startBrowser(t, "--ignore-certificate-errors").newTab()
	w.gitea, w.django = startGitea(t, w.url("localhost", "/")), startDjango(t, "v1")

	for _, step := range []struct {
		name string
		run  func()
	}{
		{"flags to file", w.moveFlagsToFile},
		{"second site", w.addSecondSite},
		{"www redirect", w.addRedirect},
		{"static files", w.addStaticFiles},
		{"protected path", w.protectPath},
		{"login", w.addLogin},
		{"certificate renewal", w.renewCertificate},
		{"good deploy", w.deployGoodVersion},
		{"bad deploy", w.deployBadVersion},
		{"typo", w.makeTypos},
		{"restart", w.restart},
	} {
		t.Log(step.name)
		if step.run(); t.Failed() {
			t.FailNow()
		}
	}
}

// The hosts. Gitea is at localhost, which the node can resolve for logins.
const (
	bareHost = "shop.localhost" // replaces the manual's example.com
	wwwHost  = "www." + bareHost
	appHost  = "app." + bareHost
	wikiHost = "wiki." + bareHost
)

// mapping is a YAML mapping.
type mapping = map[string]any

// firstWeek is the user's machine.
type firstWeek struct {
	*runDir
	gitea, django application
	ca            *certtest.Authority
	tls           *tls.Config
	client        *http.Client
	tab           dashboardTab

	config       mapping   // config.yaml
	djangoRoutes []mapping // elements of config

	pages        map[string]int // the status that visitors expect, by URL
	visiting     context.Context
	stopVisitors func()
	visitors     sync.WaitGroup
}

func (w *firstWeek) moveFlagsToFile() {
	flags := []string{"--from", fmt.Sprint("localhost:", port(w.listen)), "--to", w.gitea.address}
	w.start(flags...)
	w.tls = &tls.Config{RootCAs: w.ca.Pool()}
	w.tls.RootCAs.AppendCertsFromPEM([]byte(read(w.t, filepath.Join(w.dir, "data/self-signed/localhost.crt"))))
	w.client = w.newClient()
	w.expect(w.url("localhost", "/"), http.StatusOK, "Gitea")

	printConfig := command{name: "run", program: programs.pyserve, dir: w.dir,
		args: append([]string{"run", "--print-config"}, flags...)}
	printed := runToEnd(w.t, printConfig, "").must(w.t, 0).stdout
	w.write("config.yaml", printed)
	w.stop(w.t)
	w.start("config.yaml")

	w.config = w.parse(printed)
	w.server()["rollout"].(mapping)["watch"] = "6s" // eight default watches would take four minutes
	w.startVisitors()
	w.visit(w.url("localhost", "/"), http.StatusOK)
}

func (w *firstWeek) addSecondSite() {
	w.issueCertificate(30 * 24 * time.Hour)
	ssl := w.config["ssl"].(mapping)
	ssl["certificates"] = append(ssl["certificates"].([]any),
		mapping{"cert_file": "shop.pem", "key_file": "shop-key.pem"})
	w.addDjangoRoute(w.manualRoute("guides/applications.md", 0))
	w.reload()

	w.visit(w.url(wwwHost, "/"), http.StatusOK)
	w.submitsForm("v1")
}

func (w *firstWeek) addRedirect() {
	w.addRoute(w.manualRoute("reference/responses.md", 0))
	w.reload()

	w.tab.open(w.url(bareHost, "/cart?item=7"))
	w.tab.shows("h1", "GET "+w.url(wwwHost, "/cart?item=7"))
	w.visit(w.url(bareHost, "/"), http.StatusPermanentRedirect)
}

func (w *firstWeek) addStaticFiles() {
	api, site := w.manualRoute("guides/single-page-app.md", 0), w.manualRoute("guides/single-page-app.md", 1)
	api["hosts"], site["hosts"] = []string{appHost}, []string{appHost}
	w.addDjangoRoute(api)
	w.addRoute(site)

	for _, version := range []string{"build 1", "build 2"} {
		viteBuild(w.t, version, filepath.Join(w.dir, "dist"))
		w.reload()
		w.tab.open(w.url(appHost, "/orders/7"))
		w.tab.shows("body", version, "v1: GET "+w.url(appHost, "/api/orders"))

		// Visitors keep requesting the first build's script, as open tabs do.
		index := w.expect(w.url(appHost, "/"), http.StatusOK, "/assets/")
		w.visit(w.url(appHost, regexp.MustCompile(`/assets/[^"]+`).FindString(index.body)), http.StatusOK)
	}
}

func (w *firstWeek) protectPath() {
	hash, err := bcrypt.GenerateFromPassword([]byte("secret"), bcrypt.MinCost)
	if err != nil {
		w.t.Fatal(err)
	}
	w.write("htpasswd", "ann:"+string(hash)+"\n")
	admin := w.manualRoute("guides/applications.md", 0)
	admin["name"], admin["path"] = "admin", "/admin"
	admin["auth"] = w.manualServer("guides/access.md")["defaults"].(mapping)["auth"]
	w.addDjangoRoute(admin)
	w.reload()

	url := w.url(wwwHost, "/admin/users")
	w.visit(url, http.StatusUnauthorized)
	w.expect(url, http.StatusOK, "GET "+url, "Authorization",
		"Basic "+base64.StdEncoding.EncodeToString([]byte("ann:secret")))
}

func (w *firstWeek) addLogin() {
	giteaCreate(w.t, w.client, w.url("localhost", "/api/v1/orgs"), `{"username": "staff"}`)
	client := giteaCreate(w.t, w.client, w.url("localhost", "/api/v1/user/applications/oauth2"), fmt.Sprintf(
		`{"name": "wiki", "confidential_client": true, "redirect_uris": [%q]}`, w.url(wikiHost, "/.pyserve/oidc/callback")))
	w.write("wiki.secret", fmt.Sprintln(client["client_secret"]))

	wiki := w.manualRoute("guides/login.md", 0)
	maps.Copy(wiki["auth"].(mapping)["oidc"].(mapping), mapping{
		"client_id": client["client_id"],
		"scopes":    []string{"openid", "email", "profile", "groups"},
		"ca_file":   "data/self-signed/localhost.crt",
	})
	w.addDjangoRoute(wiki)
	w.reload()

	w.visit(w.url(wikiHost, "/"), http.StatusUnauthorized)
	w.tab.open(w.url(wikiHost, "/page"))
	w.tab.holds(`document.readyState === "complete" && document.querySelector("#password") !== null`)
	w.tab.evaluate(fmt.Sprintf(`user_name.value = %q; password.value = %q; password.form.submit()`, giteaUser, giteaPassword))
	w.tab.click("#authorize-app", "")
	w.tab.shows("h1", w.url(wikiHost, "/page"), "ann@example.com")
}

func (w *firstWeek) renewCertificate() {
	renewed := w.issueCertificate(90 * 24 * time.Hour)
	w.reload()

	config := w.tls.Clone()
	config.ServerName = wwwHost
	conn, err := tls.Dial("tcp", w.listen, config)
	if err != nil {
		w.t.Fatal(err)
	}
	defer conn.Close()
	if got := conn.ConnectionState().PeerCertificates[0]; !got.Equal(renewed.TLS.Leaf) {
		w.t.Errorf("got a certificate that expires at %s, want the renewed one", got.NotAfter)
	}
}

func (w *firstWeek) deployGoodVersion() {
	ctlIn(w.t, w.dir, "service", "add", "api", w.django.address).must(w.t, 0)
	service := w.manualRoute("guides/deploys.md", 0)
	delete(service, "name")
	service["health_check"].(mapping)["host"] = wwwHost
	for _, route := range w.djangoRoutes {
		maps.Copy(route, service)
	}
	w.reload()

	old := w.django
	w.django = startDjango(w.t, "v2")
	ctlIn(w.t, w.dir, "deploy", "api", w.django.address, "--watch", "10s").must(w.t, 0)
	old.stop(w.t)
	w.submitsForm("v2")
}

// deployBadVersion relies on the manual's retries, which hide the canary's errors from visitors.
func (w *firstWeek) deployBadVersion() {
	broken := startDjango(w.t, "broken")
	ctlIn(w.t, w.dir, "deploy", "api", broken.address).must(w.t, 1, "rolled back")
	broken.stop(w.t)
	w.submitsForm("v2")
}

func (w *firstWeek) makeTypos() {
	good := read(w.t, filepath.Join(w.dir, "config.yaml"))
	for _, typo := range []struct{ right, wrong, message string }{
		{"auth:", "auht:", "did you mean"},
		{w.gitea.address, local(freePort(w.t)), "no reachable backend"},
		{"- " + wwwHost, "- ww." + bareHost, "would harm"},
	} {
		w.write("config.yaml", strings.ReplaceAll(good, typo.right, typo.wrong))
		w.runReload().expect(w.t, 1, typo.message)
		statusIn(w.t, w.dir, 1, "problem (config_file)")
	}

	w.write("config.yaml", good)
	w.runReload().expect(w.t, 0, "unchanged")
}

func (w *firstWeek) restart() {
	w.stopVisitors()
	w.stop(w.t)
	w.start("config.yaml")

	for url, status := range w.pages {
		w.expect(url, status, "")
	}
	w.gitea.stop(w.t) // so that only the existing session can admit the user
	w.tab.open(w.url(wikiHost, "/"))
	w.tab.shows("h1", "v2", "ann@example.com")
}

func (w *firstWeek) url(host, path string) string {
	return fmt.Sprintf("https://%s:%d%s", host, port(w.listen), path)
}

func (w *firstWeek) parse(text string) (config mapping) {
	if err := yaml.Unmarshal([]byte(text), &config); err != nil {
		w.t.Fatalf("%v\n%s", err, text)
	}
	return config
}

// manualServer returns the server section of a page's first config, with this machine's names and addresses.
func (w *firstWeek) manualServer(page string) mapping {
	here := strings.NewReplacer(
		"https://www.example.com", w.url(wwwHost, ""), "https://id.example.com", w.url("localhost", ""),
		"example.com", bareHost,
		"127.0.0.1:3000", w.django.address, "10.0.0.1:3000", w.django.address, "api.internal:3000",
		w.django.address,
	)
	for _, block := range docstest.Read(w.t, "../docs/"+page).Blocks() {
		if block.Language == "yaml" {
			return w.parse(here.Replace(block.Text))["server"].(mapping)
		}
	}
	w.t.Fatalf("%s has no config", page)
	return nil
}

func (w *firstWeek) manualRoute(page string, index int) mapping {
	return w.manualServer(page)["reverse_proxy"].([]any)[index].(mapping)
}

func (w *firstWeek) server() mapping { return w.config["server"].(mapping) }

func (w *firstWeek) addRoute(route mapping) {
	w.server()["reverse_proxy"] = append(w.server()["reverse_proxy"].([]any), route)
}

func (w *firstWeek) addDjangoRoute(route mapping) {
	w.addRoute(route)
	w.djangoRoutes = append(w.djangoRoutes, route)
}

// reload saves and applies the config, which must cause no problem.
func (w *firstWeek) reload() {
	w.t.Helper()
	text, err := yaml.Marshal(w.config)
	if err != nil {
		w.t.Fatal(err)
	}
	w.write("config.yaml", string(text))

	r := w.runReload().must(w.t, 0, "applied")
	w.t.Log(r.stdout + r.stderr)
	statusIn(w.t, w.dir, 0)
}

func (w *firstWeek) issueCertificate(lifetime time.Duration) certtest.Pair {
	pair := w.ca.IssueUntil(w.t, time.Now().Add(lifetime), bareHost, "*."+bareHost)
	w.write("shop.pem", string(pair.ChainPEM))
	w.write("shop-key.pem", string(pair.KeyPEM))
	return pair
}

// submitsForm checks that a form passes Django's CSRF protection, which compares Origin with Host
// and the scheme.
func (w *firstWeek) submitsForm(version string) {
	w.t.Helper()
	w.tab.open(w.url(wwwHost, "/order"))
	w.tab.click("button", "Order")
	w.tab.shows("h1", version+": POST "+w.url(wwwHost, "/order"))
}

// newClient returns a client that connects to the node for every host.
func (w *firstWeek) newClient() *http.Client {
	client := newClient(w.t, w.tls, true)
	client.Transport.(*http.Transport).DialContext = func(ctx context.Context, network,
		_ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, w.listen)
	}
	return client
}

func (w *firstWeek) expect(url string, status int, text string, headers ...string) reply {
	w.t.Helper()
	r := get(w.t, w.client, url, headers...)
	if r.status != status || !strings.Contains(r.body, text) {
		w.t.Fatalf("%s: got %d, want %d and %q\n%s", url, r.status, status, text, r.body)
	}
	return r
}

func (w *firstWeek) startVisitors() {
	ctx, cancel := context.WithCancel(w.t.Context())
	w.pages, w.visiting = map[string]int{}, ctx
	w.stopVisitors = func() {
		cancel()
		w.visitors.Wait()
	}
	w.t.Cleanup(w.stopVisitors)
}

// visit requests a URL 20 times per second until stopVisitors, and fails the test on any other status.
func (w *firstWeek) visit(url string, status int) {
	w.pages[url] = status
	client := w.newClient()
	w.visitors.Go(func() {
		ticker := time.NewTicker(50 * time.Millisecond)
		defer ticker.Stop()

		for n := 1; w.visiting.Err() == nil; n++ {
			if n%10 == 0 {
				client.CloseIdleConnections() // a new visitor, with a new handshake
			}
			if err := fetchStatus(client, url, status); err != nil {
				w.t.Errorf("request %d for %s: %v", n, url, err)
				return
			}
			<-ticker.C
		}
	})
}

func fetchStatus(client *http.Client, url string, want int) error {
	response, err := client.Get(url)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	if response.StatusCode != want {
		return fmt.Errorf("got %d, want %d: %.200s", response.StatusCode, want, body)
	}
	return err
}
