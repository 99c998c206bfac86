package e2e

import (
	"net/http"
	"strings"
	"testing"
)

// withNewerOption returns a config whose only route has an option that 0.1.0 ignores.
func withNewerOption(path string, port int) string {
	return strings.Replace(route(path, port), "}", ", rewrite_redirects: false}", 1)
}

func TestOptionThatAnOlderNodeLacksIsRefused(t *testing.T) {
	t.Parallel()
	old := released(t, "0.1.0")
	c := newCluster(t, "new")
	b := newBackend(t, "b")
	n := c.addNode("old")
	n.program = old.pyserve
	c.start(n)
	c.connected("old")
	client := newClient(t, nil, false)
	serves := func(path string, nodes ...string) {
		t.Helper()
		for _, name := range nodes {
			get(t, client, "http://"+c.node(name).listen+path).received(t)
		}
	}
	c.mustApply(route("/one", b.port))
	serves("/one", "new", "old")

	const reason = "node version does not support `rewrite_redirects`: upgrade the node, or apply without it"
	c.apply(withNewerOption("/two", b.port)).expect(t, 1, "node old refuses it: "+reason, "--skip old")
	if s := c.status(); !s.Converged || s.Revision != 1 {
		t.Errorf("after the refusal, status is %+v", s)
	}
	serves("/one", "new", "old")

	c.apply(withNewerOption("/two", b.port), "--skip", "old").must(t, 0)
	serves("/two", "new")
	serves("/one", "old")
	if row := c.status().row("old"); row.State != "rejected" || row.Revision != 1 || !strings.Contains(row.Note, reason) {
		t.Errorf("the older node is %+v", row)
	}

	n.stop(t)
	n.program = ""
	c.start(n)
	c.statusShows("the upgraded node at revision 2", func(s status) bool {
		return s.row("old").State == "ready" && s.row("old").Revision == 2
	})
	serves("/two", "new", "old")
}

// TestOlderNodeServesNoStoredNewerOptions starts 0.1.0 with the data directory of a newer node.
func TestOlderNodeServesNoStoredNewerOptions(t *testing.T) {
	t.Parallel()
	old := released(t, "0.1.0")
	c := newCluster(t, "n")
	b := newBackend(t, "b")
	c.mustApply(route("/one", b.port))
	c.mustApply(withNewerOption("/two", b.port))
	n := c.node("n")
	n.stop(t)
	c.control.stop(t)

	n.program = old.pyserve
	c.start(n)
	n.logs(t, `resource of kind \"option\"`)
	if code := probe(n.admin, "/readyz"); code != http.StatusServiceUnavailable {
		t.Errorf("/readyz returns %d", code)
	}
	c.restartControl()
	c.statusShows("the reason", func(s status) bool {
		row := s.row("n")
		return row.State == "rejected" && row.Revision == 0 && strings.Contains(row.Note, "`rewrite_redirects`")
	})
	c.ctl("rollback").must(t, 0)
	get(t, newClient(t, nil, false), "http://"+n.listen+"/one").received(t)
}
