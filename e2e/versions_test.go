package e2e

import (
	"fmt"
	"net/http"
	"path/filepath"
	"testing"
)

// TestVersionsWorkTogether runs a mixed cluster of the release and this version, operated by either version's
// pyservectl.
func TestVersionsWorkTogether(t *testing.T) {
	t.Parallel()
	forEachRelease(t, func(t *testing.T, release string, old binaries) {
		versions := map[string]binaries{"released": old, "new": programs}
		for name, other := range map[string]string{"released": "new", "new": "released"} {
			t.Run(name+" control first", func(t *testing.T) {
				t.Parallel()
				c := &cluster{t: t, dir: t.TempDir(), version: versions[name]}
				c.begin()
				backend := newBackend(t, "b1")
				operate := func() {
					c.operateWith(t, versions, backend)
					if isAtLeast(t, release, "0.3.0") {
						c.deployWith(t, versions)
					}
				}
				for version, program := range versions {
					n := c.addNode(version + "1")
					n.program = program.pyserve
					c.start(n)
				}
				operate()

				second := c.addControlOf("second", c.control, versions[other].pyserve)
				c.addControlOf("third", second, versions[other].pyserve)
				c.controlsShow("control", "second", "third")
				for version, program := range versions { // use the first control node's join token and the second one's address
					n := c.addNode(version + "2")
					n.program, n.flags = program.pyserve, []string{"--control", second.listen}
					c.start(n)
				}
				operate()
				c.control.stop(t) // a control node of the other version becomes the leader
				c.statusShows("convergence with the other control", func(s status) bool { return s.Converged && len(s.Nodes) == 4 })
				operate()
			})
		}
	})
}

// operateWith runs the commands of each version's pyservectl against all nodes.
func (c *cluster) operateWith(t *testing.T, versions map[string]binaries, backend *backend) {
	t.Helper()
	defer func(before binaries) { c.version = before }(c.version)
	for _, n := range c.nodes {
		c.connected(n.name)
	}
	for version, program := range versions {
		c.version.pyservectl = program.pyservectl
		path := fmt.Sprintf("/%s%d", version, c.applied)
		c.mustApply(route("/stays", backend.port))
		c.mustApply(route(path, backend.port))
		c.converged()
		c.responds(t, path, http.StatusOK)
		n := c.nodes[c.applied%len(c.nodes)]
		c.ctl("drain", n.name, "--deadline", "0s").must(t, 0, "drained")
		c.statusShows(n.name+" draining", func(s status) bool { return s.row(n.name).State == "draining" })
		c.ctl("undrain", n.name).must(t, 0)
		c.ctl("rollback").must(t, 0)
		c.converged()
		c.responds(t, path, http.StatusNotFound)
		c.responds(t, "/stays", http.StatusOK)
	}
}

// deployWith uploads a site and replaces the members of a service with each version's pyservectl.
func (c *cluster) deployWith(t *testing.T, versions map[string]binaries) {
	t.Helper()
	defer func(before binaries) { c.version = before }(c.version)
	client := newClient(t, nil, false)
	for _, program := range versions {
		c.version.pyservectl = program.pyservectl
		name := fmt.Sprint("deploy", c.applied)
		writeFiles(t, filepath.Join(c.dir, "dist"), "index.html", name)
		c.mustApply(siteConfig + "    - {path: /api, backends: [{service: api}]}\n")
		c.ctl("service", "replace", "api", newBackend(t, name).address()).must(t, 0)
		for _, n := range c.nodes {
			if got := get(t, client, "http://"+n.listen+"/").body; got != name {
				t.Errorf("%s: got the index %q, want %q", n.name, got, name)
			}
			if got := get(t, client, "http://"+n.listen+"/api").header.Get("X-Backend"); got != name {
				t.Errorf("%s: got a response from %q, want %q", n.name, got, name)
			}
		}
	}
}

// responds checks the status of a request to each node.
func (c *cluster) responds(t *testing.T, path string, want int) {
	t.Helper()
	for _, n := range c.nodes {
		if got := probe(n.listen, path); got != want {
			t.Errorf("%s responds to %s with %d, want %d", n.name, path, got, want)
		}
	}
}
