package e2e

import (
	"os"
	"strings"
	"testing"
)

// TestNodeJoinsAControlThatLostItsData wipes the only control node's data directory. The nodes keep serving
// and join the new cluster with its token.
func TestNodeJoinsAControlThatLostItsData(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	n := c.node("n1")
	document := route("/", newBackend(t, "b").port)
	c.mustApply(document)
	serves := func() {
		t.Helper()
		c.ready(n)
		get(t, newClient(t, nil, false), "http://"+n.listen+"/x").received(t)
	}
	serves()

	c.control.kill()
	if err := os.RemoveAll(c.control.dataDir); err != nil {
		t.Fatal(err)
	}
	c.restartControl()
	n.logs(t, "control node belongs to another cluster or was reinitialized after data loss; to join that cluster, "+
		"start the node with that cluster's join token")
	serves()

	n.stop(t)
	c.start(n)
	c.connected("n1")
	serves()
	n.kill()
	c.start(n) // with the new identity and the old configuration on disk
	serves()
	c.connected("n1")
	s := c.statusShows("the old configuration", func(s status) bool {
		return strings.Contains(s.row("n1").Note, "the last configuration of its previous cluster")
	})
	if s.row("n1").Gossip != "alive" {
		c.statusShows("gossip", func(s status) bool { return s.row("n1").Gossip == "alive" })
	}
	c.mustApply(document)
	c.converged()
	serves()
}
