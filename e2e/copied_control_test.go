package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// copyOf returns a control node with new addresses and a copy of d's data directory. d must be stopped.
func (c *cluster) copyOf(d *daemon, suffix string) *daemon {
	c.t.Helper()
	dir := filepath.Join(c.dir, d.name+suffix)
	if err := os.CopyFS(dir, os.DirFS(d.dataDir)); err != nil {
		c.t.Fatal(err)
	}
	return &daemon{
		name: d.name, kind: "control", dataDir: dir,
		listen: local(freePort(c.t)), admin: local(freePort(c.t)), gossip: local(freePort(c.t)), raft: local(freePort(c.t)),
	}
}

// TestCopiedControlIsRefused starts copies of a follower and of the leader while the originals run.
func TestCopiedControlIsRefused(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	c1 := c.control
	c2, c3 := c.addControl("c2", c1), c.addControl("c3", c1)
	c.controlsShow("c2", "c3", "control")
	for _, d := range []*daemon{c3, c1} {
		d.stop(t)
		twin := c.copyOf(d, "-copy")
		c.start(d)
		if !c.up(d) {
			t.Fatalf("%s did not start", d.name)
		}
		c.controlsShow("c2", "c3", "control")
		pyserve(t, nil, c.arguments(twin)...).expectOneLine(t, "another control node with the same identity is running", d.listen)
		d.logs(t, "rejected a control node that was started with a copy")
		c.controlsShow("c2", "c3", "control")
	}

	// A moved directory is not treated as a copy until the original restarts; then one of the two exits.
	c3.stop(t)
	moved := c.copyOf(c3, "-moved")
	c.start(moved)
	if !c.up(moved) {
		t.Fatal("the moved control did not start")
	}
	c.controlsShow("c2", "c3", "control")
	c.start(c3)
	eventually(t, "one of the two ends", func() string {
		for _, d := range []*daemon{c3, moved} {
			if d.hasEnded() && strings.Contains(d.stderr.String(), "another control node with the same identity is running") {
				return ""
			}
		}
		return "both run"
	})
	c.controlsShow("c2", "c3", "control")
	c.mustApply(route("/", newBackend(t, "b").port))
	if c2.hasEnded() {
		t.Error("c2 has ended too")
	}
}
