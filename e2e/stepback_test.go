package e2e

import (
	"encoding/json"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestNodeChangesBetweenVersions checks that a node keeps its identity and config across a downgrade to the
// release and an upgrade from it.
func TestNodeChangesBetweenVersions(t *testing.T) {
	t.Parallel()
	forEachRelease(t, func(t *testing.T, _ string, old binaries) {
		c := newCluster(t, "n1")
		n1, n2 := c.node("n1"), c.addNode("n2")
		n2.program = old.pyserve
		c.start(n2)
		c.connected("n2")
		b := newBackend(t, "b")
		c.mustApply(route("/1", b.port))

		nodes := []*daemon{n1, n2}
		before := map[*daemon]nodeIdentity{}
		for _, n := range nodes {
			before[n] = identityOf(t, n)
		}
		for _, path := range []string{"/1", "/2", "/3"} {
			n1.program, n2.program = n2.program, n1.program
			c.control.stop(t)
			for _, n := range nodes {
				n.stop(t)
				c.start(n)
				c.ready(n) // from disk, since the control node is down
				get(t, newClient(t, nil, false), "http://"+n.listen+path+"/x").received(t)
			}
			c.restartControl()
			for _, n := range nodes {
				c.connected(n.name)
				if got := identityOf(t, n); got != before[n] {
					t.Errorf("%s was %+v and is %+v now", n.name, before[n], got)
				}
			}
			c.mustApply(route(map[string]string{"/1": "/2", "/2": "/3", "/3": "/4"}[path], b.port))
		}
	})
}

type nodeIdentity struct {
	Name, Key string
	ClusterID string `json:"cluster_id"`
}

func identityOf(t *testing.T, n *daemon) (id nodeIdentity) {
	t.Helper()
	if err := json.Unmarshal([]byte(read(t, filepath.Join(n.dataDir, "identity.json"))), &id); err != nil {
		t.Fatal(err)
	}
	return id
}

// TestEveryStoredFileIsDocumented compares the data directories with docs/reference/files.md.
func TestEveryStoredFileIsDocumented(t *testing.T) {
	t.Parallel()
	document := read(t, filepath.Join("..", "docs", "reference", "files.md"))
	c := newCluster(t, "n1", "n2")
	b := newBackend(t, "b")
	c.mustApply(route("/1", b.port))
	c.mustApply(route("/2", b.port))
	for _, d := range []*daemon{c.control, c.node("n1")} {
		eventually(t, d.name+" remembers its peers", func() string {
			if _, err := os.Stat(filepath.Join(d.dataDir, "peers.json")); err != nil {
				return err.Error()
			}
			return ""
		})
		err := fs.WalkDir(os.DirFS(d.dataDir), ".", func(path string, e fs.DirEntry, err error) error {
			if err != nil || e.IsDir() || strings.HasSuffix(path, ".tmp") {
				return nil // a file may disappear
			}
			if !strings.Contains(document, "`"+path+"`") {
				t.Errorf("docs/reference/files.md does not list the file %s of a %s", path, d.kind)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}
