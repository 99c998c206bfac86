package e2e

import (
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// liveDir is the data directory of a running daemon. It hides temporary files, which may disappear at any time.
type liveDir struct{ fs.FS }

func (d liveDir) ReadDir(name string) ([]fs.DirEntry, error) {
	entries, err := fs.ReadDir(d.FS, name)
	return slices.DeleteFunc(entries, func(e fs.DirEntry) bool { return strings.HasSuffix(e.Name(), ".tmp") }), err
}

// TestCopiedDataDirectory starts nodes from copies of one data directory, like machines cloned from an image.
func TestCopiedDataDirectory(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	c.mustApply(route("/", newBackend(t, "b").port))
	copied := func(to string) *daemon {
		d := c.addNode(to)
		if err := os.CopyFS(d.dataDir, liveDir{os.DirFS(c.node("n1").dataDir)}); err != nil {
			t.Fatal(err)
		}
		return d
	}

	t.Run("with a name of its own", func(t *testing.T) {
		n2 := copied("n2")
		c.start(n2)
		c.ready(n2)
		c.statusShows("both nodes", func(s status) bool { return s.Converged && len(s.Nodes) == 2 })
	})
	t.Run("with the same name", func(t *testing.T) {
		twin := copied("twin")
		twin.name = "n1"
		c.start(twin)
		c.ready(twin) // it serves its stored bundle until it has been rejected for a while
		eventually(t, "the copy is not ready", func() string {
			if probe(twin.admin, "/readyz") == http.StatusServiceUnavailable {
				return ""
			}
			return "/readyz is 200"
		})
		twin.logs(t, "node identity is in use by another process")
		s := c.statusShows("the copy", func(s status) bool { return strings.Contains(s.row("n1").Note, "copy of this node's data directory") })
		if !s.Converged || probe(c.node("n1").admin, "/readyz") != http.StatusOK {
			t.Errorf("the copy disturbs the node: %+v", s)
		}
		c.ctl("events").must(t, 0, "node-copied")

		// The copy must not take over the identity while the original restarts.
		n1 := c.node("n1")
		n1.stop(t)
		c.start(n1)
		c.ready(n1)
		c.statusShows("the node", func(s status) bool { return s.Converged })
		if probe(twin.admin, "/readyz") == http.StatusOK {
			t.Error("the copy is ready after the node has restarted")
		}
	})
	t.Run("without a token", func(t *testing.T) {
		args := c.nodeArgs("n3", filepath.Join(c.dir, "n3"), "")
		if err := os.CopyFS(filepath.Join(c.dir, "n3"), liveDir{os.DirFS(c.node("n1").dataDir)}); err != nil {
			t.Fatal(err)
		}
		pyserve(t, nil, args...).expectOneLine(t, `belongs to node "n1"`, "join token")
	})
}
