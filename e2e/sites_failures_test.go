package e2e

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
)

// objectPath returns the path at which a daemon stores a file's content.
func objectPath(d *daemon, content string) string {
	return fmt.Sprintf("%s/sites/v1/objects/%x", d.dataDir, sha256.Sum256([]byte(content)))
}

// corrupt overwrites the stored copies of a file with other bytes of the same size.
func corrupt(t *testing.T, content string, holders ...*daemon) {
	t.Helper()
	for _, d := range holders {
		if err := os.WriteFile(objectPath(d, content), []byte(strings.Repeat("X", len(content))), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func stores(t *testing.T, d *daemon, content string) {
	t.Helper()
	eventually(t, d.name+" stores the file", func() string {
		if data, err := os.ReadFile(objectPath(d, content)); string(data) != content {
			return fmt.Sprintf("%.20q, %v", data, err)
		}
		return ""
	})
}

// blockSites puts a file in place of a control node's site directory, so that it can store no site.
func (c *cluster) blockSites(name string) (unblock func()) {
	writeFiles(c.t, c.dir, name+"/sites", "")
	return func() {
		if err := os.Remove(filepath.Join(c.dir, name, "sites")); err != nil {
			c.t.Fatal(err)
		}
	}
}

func (c *cluster) lagIs(name string, want uint64) {
	c.t.Helper()
	eventually(c.t, fmt.Sprintf("%s has lag %d", name, want), func() string {
		rows := c.controls()
		if slices.ContainsFunc(rows, func(r controlRow) bool { return r.Name == name && r.Reachable && r.Lag == want }) {
			return ""
		}
		return fmt.Sprintf("%+v", rows)
	})
}

func TestLostSiteFilesAreFetchedAgain(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	n1, n2, client := c.node("n1"), c.node("n2"), newClient(t, nil, false)
	video := noise(1, 100<<10)
	buildSite(t, c.dir, 1, "video.mp4", video)
	c.mustApply(siteConfig)
	if got := get(t, client, "http://"+n1.listen+"/video.mp4").body; got != video { // n1 now keeps the file open
		t.Fatalf("got a wrong file of %d bytes", len(got))
	}

	// Only n2 has the video, and nobody has the logo, which precedes it in the manifest.
	corrupt(t, "logo", c.control, n1, n2)
	corrupt(t, video, c.control, n1)
	if got := probe(n1.listen, "/logo.svg"); got != http.StatusInternalServerError {
		t.Errorf("the corrupt logo: got %d, want 500", got)
	}
	if r := get(t, client, "http://"+n1.listen+"/video.mp4"); r.status == http.StatusOK && r.body != video {
		t.Error("the corrupt video was served")
	}
	stores(t, n1, video)
	stores(t, c.control, video)
	n1.logs(t, "files of an active site are missing")

	// The lost file blocks no other change, and an upload repairs it everywhere.
	c.ctl("team", "create", "shop", "--hosts", "shop.example.com").must(t, 0)
	c.apply("server: {reverse_proxy: [{hosts: [shop.example.com], respond: {}}]}", "--team", "shop").must(t, 0)
	c.mustApply(siteConfig).expect(t, 0, "uploaded 1 of 4 files")
	stores(t, n1, "logo")
	stores(t, n2, "logo")
}

func TestFollowerWithoutSpaceRelaysSites(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	unblock := c.blockSites("c2")
	c2 := c.addControl("c2", c.control)
	c3 := c.addControl("c3", c.control)
	c.controlsShow("c2", "c3", "control")
	c.elect(c.control, c2, c3)
	c.startAt(c.addNode("n1"), c2)
	for version := 1; version <= 2; version++ {
		buildSite(t, c.dir, version)
		c.mustApply(siteConfig)
	}
	c.servesSite(2, 1)
	c.lagIs("c2", 1)
	c.lagIs("c3", 0)
	unblock()
	c.lagIs("c2", 0)
	stores(t, c2, script(2))
}

func TestMovedControlNodesRecoverSitesFromNodes(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	buildSite(t, c.dir, 1)
	c.mustApply(siteConfig)
	unblock2, unblock3 := c.blockSites("c2"), c.blockSites("c3")
	c2, c3 := c.addControl("c2", c.control), c.addControl("c3", c.control)
	c.controlsShow("c2", "c3", "control")
	c.lagIs("c2", 1)
	c.control.stop(t)
	c.leads(c2, c3)
	r := c.ctl("control", "remove", "control").must(t, 0, "may hold the last copy")
	if strings.Contains(r.stderr, "delete its") {
		t.Errorf("got advice to delete the last copy: %s", r.stderr)
	}
	unblock2()
	unblock3()
	c.lagIs("c2", 0)
	c.lagIs("c3", 0)
	c.ctl("backup", filepath.Join(c.dir, "backup")).must(t, 0)
}

// TestLeaderChangeAfterSiteUpload kills the leader when the client connects for the Apply call.
func TestLeaderChangeAfterSiteUpload(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	c2, c3 := c.addControl("c2", c.control), c.addControl("c3", c.control)
	c.controlsShow("c2", "c3", "control")
	c.elect(c.control, c2, c3)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var proxying sync.WaitGroup
	defer proxying.Wait()
	defer listener.Close()
	proxying.Go(func() {
		for {
			from, err := listener.Accept()
			if err != nil {
				return
			}
			if all, _ := filepath.Glob(c.control.dataDir + "/sites/v1/manifests/*"); all != nil && !c.control.hasEnded() {
				c.control.kill()
			}
			to, err := net.Dial("tcp", c2.listen)
			if err != nil {
				t.Error(err)
				from.Close()
				return
			}
			proxying.Go(func() { io.Copy(to, from); to.Close() })
			proxying.Go(func() { io.Copy(from, to); from.Close() })
		}
	})
	buildSite(t, c.dir, 1)
	c.apply(siteConfig, "--control", listener.Addr().String()).must(t, 0, "uploading them again")
	stores(t, c2, script(1))
	stores(t, c3, script(1))
}

func TestUploadsKeepOtherOwnersRollbacks(t *testing.T) {
	t.Parallel()
	c := &cluster{t: t, dir: t.TempDir(), controlFlags: []string{"--max-site-storage", "1MiB"}}
	c.begin()
	seed := byte(0)
	build := func() {
		seed++
		buildSite(t, c.dir, 1, "app.bin", noise(seed, 280<<10))
	}
	for range 3 {
		build()
		c.apply(siteConfig, "--detach").must(t, 0)
	}
	c.ctl("team", "create", "shop", "--hosts", "shop.example.com").must(t, 0)
	planner := c.write("job.yaml", c.ctl("context", "create", "job", "--role", "planner", "--team", "shop").must(t, 0).stdout)
	own := strings.Replace(siteConfig, "files:", "hosts: [shop.example.com], files:", 1)
	for _, want := range []string{"uploaded", "uploaded", "--max-site-storage"} {
		build()
		c.ctl("--context", planner, "plan", c.write("shop.yaml", own)).expect(t, 1, want)
	}
	stores(t, c.control, noise(1, 280<<10))

	for range 3 { // these displace the planner's uploads
		build()
		c.apply(own, "--team", "shop", "--detach").must(t, 0)
	}
	c.ctl("rollback", "--detach").must(t, 0)
	c.ctl("rollback", "--team", "shop", "--detach").must(t, 0)
}

func TestRestoreAtTheSiteStorageLimit(t *testing.T) {
	t.Parallel()
	c := &cluster{t: t, dir: t.TempDir(), controlFlags: []string{"--max-site-storage", "1MiB"}}
	c.begin()
	backup := filepath.Join(c.dir, "backup")
	for version := 1; version <= 5; version++ {
		buildSite(t, c.dir, version, "app.bin", noise(byte(version), 450<<10))
		c.apply(siteConfig, "--detach").must(t, 0)
		if version == 3 {
			c.ctl("backup", backup).must(t, 0)
		}
	}
	c.ctl("restore", "--yes", backup).must(t, 0)
	c.start(c.addNode("n1"))
	c.ready(c.node("n1"))
	c.servesSite(3)
}
