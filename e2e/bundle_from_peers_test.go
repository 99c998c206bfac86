package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestNodesGetABundleFromPeersWithoutControl kills the control node and restarts two nodes that missed the
// latest revision. One of them has also lost its bundles. Both must fetch the revision from their peers.
func TestNodesGetABundleFromPeersWithoutControl(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2", "n3", "n4", "n5")
	port := newBackend(t, "b1").port
	c.mustApply(fmt.Sprintf("server:\n  reverse_proxy:\n    - {path: /old, host: 127.0.0.1, port: %d}\n", port))
	c.statusShows("every node alive in gossip", func(s status) bool {
		for _, r := range s.Nodes {
			if r.Gossip != "alive" {
				return false
			}
		}
		return len(s.Nodes) == 5
	})
	n4, n5 := c.node("n4"), c.node("n5")
	for _, n := range []*daemon{n4, n5} { // later they can find their peers only through stored addresses
		eventually(t, n.name+" knows the others", func() string {
			return c.ctl("--control", n.gossip, "get", "nodes", "-o", "name").problem(0, []string{"n1", "n2", "n3"})
		})
	}
	n4.stop(t)
	n5.stop(t)
	c.mustApply(fmt.Sprintf("server:\n  reverse_proxy:\n    - {path: /new, host: 127.0.0.1, port: %d}\n", port))
	s := c.status()

	c.control.kill()
	if err := os.Rename(c.control.dataDir, c.control.dataDir+".away"); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(filepath.Join(n4.dataDir, "bundles")); err != nil {
		t.Fatal(err)
	}
	for _, n := range []*daemon{n4, n5} {
		c.start(n)
		c.ready(n)
	}
	for _, n := range []*daemon{n4, n5} {
		eventually(t, n.name+" serves the newest revision", func() string {
			if got := metric(t, n.admin, "pyserve_revision"); got != float64(s.Revision) {
				return fmt.Sprintf("revision %g", got)
			}
			return ""
		})
		get(t, newClient(t, nil, false), "http://"+n.listen+"/new/x").received(t)
		n.logs(t, "fetched the revision from a peer")
		n.logs(t, s.Digest[:12])
	}

	// The restarted control node finds all nodes serving its active revision.
	if err := os.Rename(c.control.dataDir+".away", c.control.dataDir); err != nil {
		t.Fatal(err)
	}
	c.restartControl()
	c.statusShows("n4 and n5 at the revision, from a peer", func(now status) bool {
		for _, n := range []*daemon{n4, n5} {
			if got := now.row(n.name); got.Digest != s.Digest || got.State != "ready" || !strings.Contains(got.Note, "from peer n") {
				return false
			}
		}
		return now.Converged && now.Digest == s.Digest
	})
}
