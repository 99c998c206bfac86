package e2e

import (
	"fmt"
	"net/http"
	"testing"
)

// TestControlAndANodeAreKilled kills the control node and then a node under load, and restarts them in
// reverse order.
func TestControlAndANodeAreKilled(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2", "n3")
	b1, b2 := newBackend(t, "b1"), newBackend(t, "b2")
	n1, n2, n3 := c.node("n1"), c.node("n2"), c.node("n3")
	document := fmt.Sprintf(`
server:
  reverse_proxy:
    - {path: /api, host: 127.0.0.1, port: %[1]d}
    - {path: /api, host: 127.0.0.1, port: %[2]d}
`, b1.port, b2.port)
	c.mustApply(document)
	before := c.status()
	client := newClient(t, nil, false)

	// With the control node down, 10,000 requests across all nodes succeed.
	l := startLoad(t, c.listens(), "/api/x", 2, 10_000)
	l.reaches(t, 2_000)
	c.control.kill()
	l.finish(t)
	if l.good.Load() != 10_000 {
		t.Errorf("%d of 10000 requests succeeded", l.good.Load())
	}
	for _, n := range c.nodes {
		if code := probe(n.admin, "/readyz"); code != http.StatusOK {
			t.Errorf("%s without control: /readyz returns %d", n.name, code)
		}
		n.logs(t, "no connection to control")
	}
	c.ctl("status").expect(t, 2, "cannot reach a control node at "+c.control.listen)

	// Requests to the other nodes succeed while one is dead. After a restart it serves its stored bundle.
	l = startLoad(t, []string{n1.listen, n2.listen}, "/api/x", 2, 0)
	l.reaches(t, 500)
	n3.kill()
	l.reaches(t, 1_000)
	c.start(n3)
	c.ready(n3)
	get(t, client, "http://"+n3.listen+"/api/x").received(t)
	n3.logs(t, "serving the last known good bundle")
	n3.kill()
	l.reaches(t, 500)

	// After the control node restarts, the running nodes reconnect and receive the next revision.
	c.restartControl()
	c.connected("n1")
	c.connected("n2")
	s := c.status()
	if s.Revision != before.Revision || s.Digest != before.Digest {
		t.Errorf("after the restart control reports %+v, want %+v", s, before)
	}
	if got := s.row("n3"); got.State != "disconnected" || got.Note != "not connected since this control node started" || s.Converged {
		t.Errorf("the dead node: %+v, converged: %t", got, s.Converged)
	}
	c.apply(document+fmt.Sprintf("    - {path: /new, host: 127.0.0.1, port: %d}\n", b1.port)).
		must(t, 0, "applied: revision 2", "served by 2 nodes")
	for _, n := range []*daemon{n1, n2} {
		get(t, client, "http://"+n.listen+"/new/x").received(t)
	}
	l.reaches(t, 500)
	l.finish(t)

	// The dead node restarts with its old bundle and then receives the new one.
	c.start(n3)
	c.ready(n3)
	s = c.converged()
	if got := s.row("n3"); got.Revision != 2 || got.State != "ready" {
		t.Errorf("the restarted node: %+v", got)
	}
	c.statusShows("every node alive in gossip", func(s status) bool {
		return s.row("n1").Gossip == "alive" && s.row("n2").Gossip == "alive" && s.row("n3").Gossip == "alive"
	})
	get(t, client, "http://"+n3.listen+"/new/x").received(t)
	l = startLoad(t, c.listens(), "/api/x", 2, 1_000)
	l.finish(t)
}

// TestRevisionSurvivesAKillRightAfterApply kills the control node as soon as apply returns, four times.
func TestRevisionSurvivesAKillRightAfterApply(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	b := newBackend(t, "b")
	client := newClient(t, nil, false)
	for i := 1; i <= 4; i++ {
		path := fmt.Sprintf("/v%d", i)
		document := route(path, b.port)
		c.apply(document).must(t, 0, fmt.Sprintf("applied: revision %d", i))
		c.control.kill()
		c.restartControl()
		if s := c.status(); s.Revision != uint64(i) {
			t.Fatalf("after the kill the revision is %d, want %d", s.Revision, i)
		}
		if r := c.ctl("get", "config").expect(t, 0); r.stdout != document {
			t.Errorf("after the kill the document is\n%s", r.stdout)
		}
		c.converged()
		get(t, client, "http://"+c.nodes[0].listen+path+"/x").received(t)
	}
}

// TestReturningNodeGetsTheNewestRevision applies three revisions while a node is dead.
func TestReturningNodeGetsTheNewestRevision(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	b := newBackend(t, "b")
	c.mustApply(route("/old", b.port))
	n2 := c.node("n2")
	n2.kill()
	c.statusShows("n2 disconnected", func(s status) bool { return s.row("n2").State == "disconnected" })
	if s := c.status(); s.Converged || s.row("n1").State != "ready" {
		t.Errorf("with a dead node: %+v", s)
	}
	for i := range 3 {
		c.apply(route(fmt.Sprintf("/new%d", i), b.port)).must(t, 0)
	}
	c.statusShows("n2 dead in gossip", func(s status) bool { return s.row("n2").Gossip == "dead" })
	c.start(n2)
	c.statusShows("n2 alive in gossip", func(s status) bool { return s.row("n2").Gossip == "alive" })
	if s := c.converged(); s.row("n2").Revision != 4 {
		t.Errorf("n2 is at revision %d", s.row("n2").Revision)
	}
	get(t, newClient(t, nil, false), "http://"+n2.listen+"/new2/x").received(t)
}
