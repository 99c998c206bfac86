package e2e

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

// TestNodesServeStatusWithoutControl checks that every node answers read-only commands while the control node
// is down. pyservectl rejects mutating commands without sending them.
func TestNodesServeStatusWithoutControl(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2", "n3")
	backend := newBackend(t, "b1")
	document := fmt.Sprintf("server:\n  reverse_proxy:\n    - {path: /shop, host: 127.0.0.1, port: %d}\n", backend.port)
	c.mustApply(document)
	want := c.converged()
	for _, n := range c.nodes {
		c.ready(n)
		eventually(t, n.name+" knows the others", func() string { // the control node may be its only seed
			return c.ctl("--control", n.gossip, "get", "nodes", "-o", "name").problem(0, []string{"n1", "n2", "n3"})
		})
	}
	c.control.kill()
	for _, n := range c.nodes {
		ctl := func(args ...string) result { return c.ctl(append([]string{"--control", n.gossip}, args...)...) }
		var got status
		eventually(t, n.name+" reports a converged cluster without a control", func() string {
			r := ctl("status", "-o", "json")
			if err := json.Unmarshal([]byte(r.stdout), &got); err != nil {
				return fmt.Sprintf("%v: %s", err, r.stderr)
			}
			if r.code != 0 || !got.Converged || len(got.Nodes) != 3 ||
				!strings.Contains(got.row(n.name).Note, "not connected to a control node") {
				return fmt.Sprintf("%+v", got)
			}
			return ""
		})
		if got.Revision != want.Revision || got.Digest != want.Digest {
			t.Errorf("%s reports revision %d, %s; want %d, %s", n.name, got.Revision, got.Digest, want.Revision, want.Digest)
		}
		for _, row := range got.Nodes {
			if row.State != "ready" || row.Digest != want.Digest || row.Gossip != "alive" {
				t.Errorf("%s reports for %s: %+v", n.name, row.Name, row)
			}
		}
		ctl("status").must(t, 0, "n1", "n2", "n3")
		ctl("get", "routes").must(t, 0, "/shop")
		eventually(t, n.name+" reports a healthy backend", func() string {
			return ctl("get", "backends").problem(0, []string{"/shop", backend.address(), "healthy"})
		})
		ctl("why", backend.address()).must(t, 0, backend.address(), n.name)
		ctl("get", "nodes").must(t, 0, "n1", "n2", "n3")
		ctl("get", "controls").must(t, 0, c.control.listen)
		ctl("top", "--interval", "100ms").must(t, 0, "n1", "n2", "n3")
	}
	n1 := c.nodes[0]
	refused := c.ctl("--control", n1.gossip, "apply", c.write("other.yaml", document))
	refused.must(t, 2)
	if !strings.Contains(refused.stderr, "is a node, but") {
		t.Errorf("the error of an apply at a node is %q", refused.stderr)
	}
	for _, needsControl := range [][]string{{"get", "config"}, {"explain", "GET", "/shop"}, {"history"}} {
		if r := c.ctl(append([]string{"--control", n1.gossip}, needsControl...)...); r.code != 2 ||
			!strings.Contains(r.stderr, "this command requires a control node") {
			t.Errorf("%v at a node: exit code %d, %q", needsControl, r.code, r.stderr)
		}
	}
}
