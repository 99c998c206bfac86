package e2e

import (
	"encoding/json"
	"fmt"
	"testing"
)

// TestGossipWithAReleasedNode checks that new nodes exchange extensible metadata, and that a released node,
// which cannot parse it, still lists them.
func TestGossipWithAReleasedNode(t *testing.T) {
	t.Parallel()
	old := released(t, "0.1.0")
	c := newCluster(t, "n1", "n2")
	c.mustApply(route("/", newBackend(t, "b").port))
	n1, n2 := c.node("n1"), c.node("n2")
	c.memberSeen(n1, "n2", "its version", func(m memberRow) bool { return m.Gossip == "alive" && m.Version != "" })
	c.memberSeen(n2, "n1", "its version", func(m memberRow) bool { return m.Gossip == "alive" && m.Version != "" })

	n := c.addNode("old")
	n.program = old.pyserve
	c.start(n)
	c.connected("old")
	serves := func(m memberRow) bool { return m.Gossip == "alive" && m.State == "ready" && m.Revision == 1 }
	for _, name := range []string{"n1", "n2"} {
		c.memberSeen(n, name, "alive", serves)
		c.memberSeen(c.node(name), "old", "alive", serves)
	}
	c.memberSeen(n1, "n2", "alive", serves)

	n.stop(t)
	c.memberSeen(n1, "n2", "its version again", func(m memberRow) bool { return m.Version != "" })
}

// memberRow is one node's view of another.
type memberRow struct {
	Name, State, Gossip, Version string
	Revision                     uint64
}

// memberSeen waits until check accepts at's row for the named member.
func (c *cluster) memberSeen(at *daemon, name, what string, check func(memberRow) bool) {
	c.t.Helper()
	eventually(c.t, fmt.Sprintf("%s sees %s: %s", at.name, name, what), func() string {
		r := c.ctl("--control", at.gossip, "status", "-o", "json")
		var s struct{ Nodes []memberRow }
		if err := json.Unmarshal([]byte(r.stdout), &s); err != nil {
			return "got: " + r.stderr
		}
		for _, m := range s.Nodes {
			if m.Name == name && check(m) {
				return ""
			}
		}
		return "got: " + r.stdout
	})
}
