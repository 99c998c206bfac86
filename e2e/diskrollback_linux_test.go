package e2e

import (
	"fmt"
	"net/http"
	"path/filepath"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest/porttest"
)

// beginBrokenWave starts a rollout of a config whose backend is down, and returns the node of the first wave.
// The rollout stays in that wave until there is traffic.
func (c *cluster) beginBrokenWave() (first *daemon) {
	c.t.Helper()
	c.apply(route("/a", porttest.Closed(c.t).Port), "--strategy", "waves", "--detach").must(c.t, 0)
	c.statusShows("a node serves the wave", func(s status) bool {
		for _, n := range c.nodes {
			if s.row(n.name).Revision > s.Revision {
				first = n
			}
		}
		return first != nil
	})
	return first
}

// awaitRollback sends requests to all nodes until the rollout has the given state and none of them fails.
func (c *cluster) awaitRollback(state string) {
	c.t.Helper()
	eventually(c.t, "the nodes roll back", func() (problem string) {
		for range 10 {
			for _, n := range c.nodes {
				if code := probe(n.listen, "/a/x"); code != http.StatusOK {
					problem = fmt.Sprintf("node %s: got status %d, want 200", n.name, code)
				}
			}
		}
		if problem != "" {
			return problem
		}
		return c.ctl("rollout", "status", "-o", "json").problem(0, []string{`"state": "` + state + `"`, `"new": 0`})
	})
}

// exhaustLog fills the first control node's disk and then its log's preallocated space.
func (c *cluster) exhaustLog() (makeRoom func()) {
	c.t.Helper()
	makeRoom = fill(c.t, c.control)
	eventually(c.t, "the control node reports a full disk", func() string {
		for range 100 {
			if probe(c.control.admin, "/readyz") == http.StatusServiceUnavailable {
				return ""
			}
			c.ctl("token", "create")
		}
		return "it is still ready"
	})
	return makeRoom
}

func TestNodesWithFullDisksRollBack(t *testing.T) {
	t.Parallel()
	c := &cluster{t: t, dir: t.TempDir()}
	smallDisk(t, filepath.Join(c.dir, "n1"), 256)
	smallDisk(t, filepath.Join(c.dir, "n2"), 256)
	c.begin("n1", "n2")
	b := newBackend(t, "b")
	c.mustApply(route("/a", b.port))
	first := c.beginBrokenWave()
	makeRoom := []func(){fill(t, c.node("n1")), fill(t, c.node("n2"))}
	c.awaitRollback("rolled_back")
	c.converged()

	c.control.kill()
	first.kill()
	c.start(first)
	c.ready(first)
	if got := probe(first.listen, "/a/x"); got != http.StatusOK {
		t.Errorf("after a crash without a control node: got status %d, want 200", got)
	}
	c.restartControl()
	c.converged()

	// Revision 3 is not on any disk when the nodes roll back to it.
	for _, free := range makeRoom {
		free()
	}
	c.mustApply(route("/b", b.port))
	c.mustApply(route("/c", b.port))
	c.mustApply(route("/d", b.port))
	fill(t, c.node("n1"))
	c.ctl("rollback", "3").must(t, 0, "served by 2 nodes")
	if got := probe(c.node("n1").listen, "/b/x"); got != http.StatusOK {
		t.Errorf("after the rollback: got status %d, want 200", got)
	}
}

func TestOnlyControlNodeRollsBackWithAFullDisk(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name, state string
		command     []string
	}{
		{"comparison", "rolled_back", nil},
		{"abort", "aborted", []string{"rollout", "abort"}},
		{"rollback", "aborted", []string{"rollback"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			c := newClusterOn(t, "control", 1024, "n1", "n2")
			b := newBackend(t, "b")
			c.mustApply(route("/a", b.port))
			c.beginBrokenWave()
			makeRoom := c.exhaustLog()
			if test.command != nil {
				c.ctl(test.command...).must(t, 0)
			}
			c.awaitRollback(test.state)
			c.converged()

			makeRoom()
			eventually(t, "the next apply succeeds", func() string { return c.apply(route("/b", b.port)).problem(0, nil) })
			runs{route("/b", b.port), 3}.check(c)
		})
	}
}

func TestNextLeaderRollsBackAfterAFullDisk(t *testing.T) {
	t.Parallel()
	c := newClusterOn(t, "control", 1024, "n1", "n2")
	c2 := c.addControl("c2", c.control)
	c3 := c.addControl("c3", c2)
	c.controlsShow("c2", "c3", "control")
	c.elect(c.control, c2, c3)
	c.mustApply(route("/a", newBackend(t, "b").port))
	c.beginBrokenWave()
	fill(t, c.control) // the write that ends the rollout is usually the first to fail
	c.awaitRollback("rolled_back")
	c.converged()
}
