package e2e

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
)

const siteConfig = "server:\n  reverse_proxy:\n    - {path: /, files: {dir: ./dist, spa: true}}\n"

// writeFiles creates files below dir. files holds alternating names and contents.
func writeFiles(t *testing.T, dir string, files ...string) {
	t.Helper()
	for i := 0; i < len(files); i += 2 {
		path := filepath.Join(dir, files[i])
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(files[i+1]), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// buildSite replaces dir/dist with a version whose index holds the path of its only script.
func buildSite(t *testing.T, dir string, version int, more ...string) {
	t.Helper()
	dir = filepath.Join(dir, "dist")
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	writeFiles(t, dir, append(more, "index.html", script(version), script(version), fmt.Sprint(version), "logo.svg", "logo")...)
}

func script(version int) string { return fmt.Sprintf("/assets/app-%d.js", version) }

// noise returns size bytes that depend on seed.
func noise(seed byte, size int) string {
	data := make([]byte, size)
	rand.NewChaCha8([32]byte{seed}).Read(data)
	return string(data)
}

// servesSite checks that every running node serves a version, and the scripts of only that version and others.
func (c *cluster) servesSite(version int, others ...int) {
	c.t.Helper()
	client := newClient(c.t, nil, false)
	for _, n := range c.nodes {
		if n.process == nil || n.hasEnded() {
			continue
		}
		if got := get(c.t, client, "http://"+n.listen+"/").body; got != script(version) {
			c.t.Errorf("%s: got the index %q, want version %d", n.name, got, version)
		}
		for v := 1; v <= 5; v++ {
			want := http.StatusNotFound
			if v == version || strings.Contains(fmt.Sprint(others), fmt.Sprint(v)) {
				want = http.StatusOK
			}
			if got := get(c.t, client, "http://"+n.listen+script(v)).status; got != want {
				c.t.Errorf("%s: %s: got %d, want %d", n.name, script(v), got, want)
			}
		}
	}
}

func TestSiteMistakes(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	buildSite(t, c.dir, 1)
	const config = "cluster: production\nserver: {reverse_proxy: [{path: /, files: {dir: ./dist, spa: true}}]}\n"
	file := c.write("site.yaml", config)
	c.ctl("plan", file).expect(t, 1, "this cluster has no name")
	c.ctl("apply", file).expect(t, 1, "this cluster has no name")
	c.ctl("cluster", "rename", "production").must(t, 0, "cluster renamed to production")
	c.ctl("apply", file).expect(t, 0, "uploaded 3 of 3 files") // the refused commands uploaded nothing
	c.ctl("explain", "http://a/orders/7").expect(t, 0, "404", "only to page navigations")
	missing := get(t, newClient(t, nil, false), "http://"+c.node("n1").listen+"/new.css")
	for _, target := range []string{missing.header.Get("X-Request-ID"), "http://a/logo.svg", "/"} {
		c.ctl("why", target).expect(t, 0, "files.dir is a snapshot")
	}

	if err := os.Remove(filepath.Join(c.dir, "dist", "index.html")); err != nil {
		t.Fatal(err)
	}
	for _, command := range []string{"validate", "apply"} {
		c.ctl(command, file).expect(t, 0, `warning: "./dist" has no index.html`)
	}
}

func TestSiteLifecycle(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	buildSite(t, c.dir, 1)
	c.mustApply(siteConfig).expect(t, 0, "uploaded 3 of 3 files")
	c.ctl("explain", "GET", "http://a/logo.svg").expect(t, 0, "a body of 4 bytes")
	c.servesSite(1)
	c.apply(siteConfig).expect(t, 0, "already stored", "unchanged")

	buildSite(t, c.dir, 2)
	file := c.write("site.yaml", siteConfig)
	c.ctl("diff", file).expect(t, 1, "1 added, 1 changed, 1 removed", "+ assets/app-2.js", "~ index.html", "- assets/app-1.js")
	c.ctl("plan", file).expect(t, 1, "uploaded 2 of 3 files", "+ assets/app-2.js")
	c.apply(siteConfig, "--dry-run").expect(t, 0)
	c.apply(siteConfig+"    - {path: /etc, files: {node_dir: /srv/media}}\n").expect(t, 1, "--allow-files")
	c.servesSite(1)

	c.mustApply(siteConfig)
	c.servesSite(2, 1)
	buildSite(t, c.dir, 3)
	c.mustApply(siteConfig)
	c.servesSite(3, 2)
	c.ctl("rollback", "1").must(t, 0)
	c.servesSite(1, 3)

	n1 := c.node("n1")
	restart := func(files ...string) {
		n1.kill()
		writeFiles(t, n1.dataDir, files...)
		c.start(n1)
		c.connected("n1")
		c.converged()
	}
	restart()
	c.servesSite(1, 3)
	c.ctl("purge", "--prefix", "/api/").must(t, 0)
	c.servesSite(1, 3)
	var firstPurge []byte
	testenv.Eventually(t, "n1 saves the purge", func() bool {
		firstPurge, _ = os.ReadFile(filepath.Join(n1.dataDir, "issued-certificates"))
		return strings.Contains(string(firstPurge), "purge/")
	})
	c.ctl("purge", "--all").must(t, 0)
	c.servesSite(1)

	// The previous files are protected by the current restrictions, and dropped with their own.
	buildSite(t, c.dir, 4)
	c.mustApply(strings.Replace(siteConfig, "files:", "ip: {deny: [127.0.0.0/8]}, files:", 1))
	if got := probe(n1.listen, script(1)); got != http.StatusForbidden {
		t.Errorf("the previous script: got %d, want 403", got)
	}
	buildSite(t, c.dir, 5)
	c.mustApply(siteConfig)
	c.servesSite(5)

	buildSite(t, c.dir, 1)
	c.mustApply(siteConfig)
	restart("issued-certificates", string(firstPurge)) // the second purge arrives again
	c.servesSite(1, 5)

	if err := os.RemoveAll(filepath.Join(c.dir, "dist")); err != nil {
		t.Fatal(err)
	}
	c.apply(siteConfig+"    - {path: /ok, respond: {}}\n").expect(t, 0, "stored copy")
	c.servesSite(1, 5)
	buildSite(t, c.dir, 2, "deploy/ctx", read(t, c.admin()))
	c.apply(siteConfig).expect(t, 1, `"deploy/ctx" is a context`)
	c.servesSite(1, 5)
}

// TestSiteDeploysBreakNoPage loads pages as a browser behind a round-robin load balancer would.
func TestSiteDeploysBreakNoPage(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2", "n3")
	buildSite(t, c.dir, 1)
	c.mustApply(siteConfig)
	var pages atomic.Int64
	var loading sync.WaitGroup
	done := make(chan struct{})
	defer loading.Wait()
	defer close(done)
	loading.Go(func() {
		client, pace := newClient(t, nil, false), time.NewTicker(2*time.Millisecond)
		defer pace.Stop()
		for i := 0; ; i++ {
			select {
			case <-done:
				return
			case <-pace.C:
			}
			path := get(t, client, "http://"+c.nodes[i%3].listen+"/orders/7", "Accept", "text/html").body
			if got := get(t, client, "http://"+c.nodes[(i+1)%3].listen+path).status; got != http.StatusOK {
				t.Errorf("the script %q of a page: got %d, want 200", path, got)
				return
			}
			pages.Add(1)
		}
	})
	loadsPages := func() { // also ends the pages of older revisions
		want := pages.Load() + 6
		eventually(t, "pages are loaded", func() string {
			if pages.Load() < want && !t.Failed() {
				return "too few"
			}
			return ""
		})
	}
	for version := 2; version <= 4; version++ {
		buildSite(t, c.dir, version)
		c.mustApply(siteConfig)
		loadsPages()
	}
	buildSite(t, c.dir, 5)
	c.apply(siteConfig, "--strategy", "waves", "--detach").must(t, 0)
	eventually(t, "the first wave serves the new site", func() string {
		for _, n := range c.nodes {
			if get(t, newClient(t, nil, false), "http://"+n.listen+"/").body == script(5) {
				return ""
			}
		}
		return "no node does"
	})
	loadsPages()
	c.ctl("rollback").must(t, 0)
	loadsPages()
}

func TestSitesSurviveLossOfControlNodes(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	c2, c3 := c.addControl("c2", c.control), c.addControl("c3", c.control)
	c.controlsShow("c2", "c3", "control")
	c.elect(c.control, c2, c3)
	for version := 1; version <= 2; version++ {
		buildSite(t, c.dir, version, "video.mp4", noise(1, 3<<20))
		c.apply(siteConfig, "--control", c2.listen).must(t, 0)
	}
	for _, d := range []*daemon{c2, c3} {
		eventually(t, d.name+" has both sites", func() string {
			if all, _ := filepath.Glob(d.dataDir + "/sites/v1/manifests/*"); len(all) != 2 {
				return fmt.Sprint(all)
			}
			return ""
		})
	}
	n2 := c.node("n2")
	eventually(t, "n2 knows n1", func() string {
		return c.ctl("--control", n2.gossip, "get", "nodes", "-o", "name").problem(0, []string{"n1"})
	})
	wipe := func() {
		n2.stop(t)
		for _, dir := range []string{"sites", "bundles"} {
			if err := os.RemoveAll(filepath.Join(n2.dataDir, dir)); err != nil {
				t.Fatal(err)
			}
		}
	}
	c.control.kill()
	c.leads(c2, c3)
	wipe()
	c.start(n2)
	c.ready(n2)
	c.connected("n1")
	c.connected("n2") // it may have become ready through n1
	c.ctl("rollback").must(t, 0)
	c.servesSite(1, 2)

	wipe()
	c2.kill()
	c3.kill()
	c.start(n2)
	c.ready(n2)
	n2.logs(t, "fetched the revision from a peer")
	if got := get(t, newClient(t, nil, false), "http://"+n2.listen+"/video.mp4").body; got != noise(1, 3<<20) {
		t.Errorf("got a wrong file of %d bytes from the peer", len(got))
	}
}

func TestSitesInBackup(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	for version := 1; version <= 2; version++ {
		buildSite(t, c.dir, version)
		c.apply(siteConfig, "--detach").must(t, 0)
	}
	backup := filepath.Join(c.dir, "backup")
	c.ctl("backup", backup).must(t, 0)
	whole := read(t, backup)
	if strings.Contains(whole, "app-1.js") {
		t.Error("the backup's sites are not encrypted")
	}
	c.rebuildControl(c.saveIdentity())
	c.ctl("restore", "--yes", c.write("short", whole[:len(whole)-40])).expect(t, 2, "truncated")
	c.ctl("restore", "--yes", backup).must(t, 0)
	c.start(c.addNode("n1"))
	c.ready(c.node("n1"))
	c.servesSite(2)
	c.ctl("rollback").must(t, 0)
	c.servesSite(1, 2)
}

func TestSiteStorageIsBounded(t *testing.T) {
	t.Parallel()
	c := &cluster{t: t, dir: t.TempDir(), controlFlags: []string{"--max-site-storage", "3MiB"}}
	c.begin("n1")
	for version := 1; version <= 5; version++ {
		buildSite(t, c.dir, version, "video.mp4", noise(byte(version), 800<<10))
		c.mustApply(siteConfig)
	}
	for _, d := range []*daemon{c.control, c.node("n1")} {
		eventually(t, d.name+" deletes old sites", func() string {
			if all, _ := filepath.Glob(d.dataDir + "/sites/v1/objects/*"); len(all) > 10 {
				return fmt.Sprintf("%d files, want at most those of three sites", len(all))
			}
			return ""
		})
	}
	lost := "1"
	if _, err := os.Stat(objectPath(c.node("n1"), script(1))); err == nil { // the site of the node's fallback config
		lost = "2"
	}
	c.ctl("rollback", lost).expect(t, 1, "no longer stored")
	buildSite(t, c.dir, 1, "video.mp4", noise(9, 3<<20))
	c.apply(siteConfig).expect(t, 1, "--max-site-storage")
	c.servesSite(5, 4)
	c.ctl("rollback", "3").must(t, 0)
	c.servesSite(3, 5)
}

func TestKillDuringSiteUpload(t *testing.T) {
	t.Parallel()
	for _, victim := range []string{"pyservectl", "control", "n1"} {
		// On a busy machine, the transfer can end before the kill, which tests nothing.
		for attempt, missed := 1, true; missed; attempt++ {
			if attempt > 5 {
				t.Fatalf("%s was never killed during the transfer", victim)
			}
			missed = false
			t.Run(victim, func(t *testing.T) { missed = !killDuringSiteUpload(t, victim) })
		}
	}
}

// killDuringSiteUpload reports whether the kill interrupted the transfer.
func killDuringSiteUpload(t *testing.T, victim string) bool {
	c := newCluster(t, "n1")
	buildSite(t, c.dir, 1)
	c.mustApply(siteConfig)
	buildSite(t, c.dir, 2, "video.mp4", noise(1, 100<<20))
	receiver := c.control
	if victim == "n1" {
		receiver = c.node("n1")
	}
	received := func() bool {
		all, _ := filepath.Glob(receiver.dataDir + "/sites/v1/manifests/*")
		return len(all) == 2
	}
	ctl := launch(t, command{name: "apply", program: programs.pyservectl,
		args: []string{"--context", c.admin(), "apply", c.write("site.yaml", siteConfig)}})
	testenv.Poll(t, 4*patience, time.Millisecond, "the transfer starts", func() string {
		if all, _ := filepath.Glob(receiver.dataDir + "/sites/v1/incoming/*/*"); all == nil && !received() {
			return "no incoming file"
		}
		return ""
	})
	if victim == "pyservectl" {
		ctl.kill()
	} else {
		receiver.kill()
	}
	if received() {
		return false
	}
	if victim != "pyservectl" {
		if code := ctl.wait(t); code == 0 {
			t.Fatal("the apply succeeded")
		}
		c.start(receiver)
		c.ready(receiver)
		c.connected("n1")
	}
	c.servesSite(1)
	c.mustApply(siteConfig)
	c.servesSite(2, 1)
	return true
}

func TestStandaloneSite(t *testing.T) {
	t.Parallel()
	dir, client := t.TempDir(), newClient(t, nil, false)
	buildSite(t, dir, 1)
	a := startStandalone(t, strings.Replace(siteConfig, "./dist", dir+"/dist", 1))
	buildSite(t, dir, 2)
	if got := get(t, client, "http://"+a.listen+"/").body; got != script(1) {
		t.Errorf("before the reload: got %q, want version 1", got)
	}
	a.signal(t, syscall.SIGHUP)
	eventually(t, "the node serves version 2", func() string {
		if got := get(t, client, "http://"+a.listen+"/").body; got != script(2) {
			return got
		}
		return ""
	})
	if got := probe(a.listen, script(1)); got != http.StatusOK {
		t.Errorf("the previous script: got %d, want 200", got)
	}
	a.stop(t)
}

func TestPythonServerFiles(t *testing.T) {
	t.Parallel()
	dir, client := t.TempDir(), newClient(t, nil, false)
	writeFiles(t, dir, "static/app.js", "static", "static/secret.txt", "secret", "dist/main.js", "main", "dist/app.html", "app",
		"dist/about.html", "about")
	a := startStandalone(t, strings.ReplaceAll(`
http: {static_dir: DIR/static}
server:
  serve_static: true
  redirect_instructions: [{/home: /app.html}]
  reverse_proxy: [{path: '^/v[0-9]', match: regex, respond: {body: route}}]
locations:
  /secret.txt: {auth: {type: basic, username: a, password: b}}
extensions:
  - type: routing
    config:
      regex_locations:
        '~\.js$': {root: DIR/dist, cache_control: max-age=60}
        =/about: {root: DIR/dist, index_file: about.html}
        __default__: {spa_fallback: true, root: DIR/dist, index_file: app.html, exclude_patterns: [/api/]}
`, "DIR", dir))
	for path, want := range map[string]string{
		"/main.js": "200 main", "/app.js": "200 static", "/static/app.js": "200 static", "/missing.js": "404",
		"/about": "200 about",
		"/":      "200 app", "/orders/7": "200 app", "/api/x": "404", "/v1": "200 route", "/secret.txt": "401",
	} {
		if r := get(t, client, "http://"+a.listen+path); !strings.HasPrefix(fmt.Sprint(r.status, " ", r.body), want) {
			t.Errorf("%s: got %d %q, want %s", path, r.status, r.body, want)
		}
	}
}

// TestTeamUploadsItsOwnFiles checks that a hash alone neither reveals nor publishes another owner's file.
func TestTeamUploadsItsOwnFiles(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	buildSite(t, c.dir, 1)
	c.mustApply(siteConfig)
	c.ctl("team", "create", "shop", "--hosts", "shop.example.com").must(t, 0)
	own := strings.Replace(siteConfig, "files:", "hosts: [shop.example.com], files:", 1)
	c.apply(own, "--team", "shop").must(t, 0, "uploaded 3 of 3 files")
	buildSite(t, c.dir, 2)
	c.ctl("diff", "--team", "shop", c.write("shop.yaml", own)).expect(t, 1, "+ assets/app-2.js")
	c.apply(own, "--team", "shop").must(t, 0, "uploaded 2 of 3 files")
	c.apply(strings.Replace(own, "dir: ./dist", "node_dir: /srv", 1), "--team", "shop").expect(t, 1, "not granted")
	c.servesSite(1)
	got := get(t, newClient(t, nil, false), "http://"+c.node("n1").listen+"/", "Host", "shop.example.com").body
	if got != script(2) {
		t.Errorf("the team's index: got %q, want version 2", got)
	}
}

// TestRestartPublishesNoProtectedFile removes a restriction together with a file while the node is down.
func TestRestartPublishesNoProtectedFile(t *testing.T) {
	t.Parallel()
	dir, listen, admin := t.TempDir(), local(freePort(t)), local(freePort(t))
	run := func(version int, config string, want int) {
		buildSite(t, dir, version)
		writeFiles(t, dir, "config.yaml", config)
		p := launch(t, command{name: "alone", program: programs.pyserve, dir: dir, args: []string{
			"node", "--config", "config.yaml", "--data-dir", "data", "--admin", admin, "--listen", listen,
		}})
		defer p.kill()
		p.logs(t, "msg=serving")
		if got := probe(listen, script(1)); got != want {
			t.Errorf("version %d: got %d for the first script, want %d", version, got, want)
		}
	}
	run(1, strings.Replace(siteConfig, "files:", "ip: {deny: [127.0.0.0/8]}, files:", 1), http.StatusForbidden)
	run(2, siteConfig, http.StatusNotFound)
}
