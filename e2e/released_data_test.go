package e2e

import (
	"flag"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// releasedData is the data directory of a released control, with its first node, in a compressed archive. It was made
// by TestReleasedData -update. Its keys belong to no cluster.
const releasedData = "../control/testdata/released.tar.gz"

var update = flag.Bool("update", false, "make "+releasedData+" again")

// TestReleasedData continues with the data of the released control, then returns to the release, which must read what
// this version wrote.
func TestReleasedData(t *testing.T) {
	t.Parallel()
	old := released(t, "0.1.0")
	if *update {
		makeReleasedData(t, old)
	}
	c := &cluster{t: t, dir: t.TempDir()}
	runTar(t, "-xzf", releasedData, "-C", c.dir)
	c.begin()
	before := c.status()
	if before.Revision < 70 || c.history()[0].Message != "the last one" {
		t.Errorf("the data has %+v", before)
	}
	b := newBackend(t, "b")
	for i := range 70 { // more than one snapshot
		c.ctl("apply", c.write("next.yaml", route(fmt.Sprintf("/new%d", i), b.port)), "--message", "by the new version", "--detach").must(t, 0)
	}
	token := strings.Split(c.ctl("token", "create").must(t, 0).stdout, ".")[1]
	c.control.kill()

	c.version.pyserve = old.pyserve
	c.control.program = old.pyserve
	c.start(c.control)
	if !c.up(c.control) {
		t.Fatalf("the release does not start on its data again:\n%s", tail(c.control.stderr.String()))
	}
	if after := c.status(); after.Revision != before.Revision+70 {
		t.Errorf("the release has %+v, want revision %d", after, before.Revision+70)
	}
	c.ctl("token", "list").must(t, 0, token, "edge-*")
	c.ctl("context", "list").must(t, 0, "carol")
	c.ctl("audit").must(t, 0, fmt.Sprintf("revision %d, digest", before.Revision+70)) // every hash is valid, too
	c.ctl("rollback", fmt.Sprint(before.Revision), "--detach").must(t, 0)
	c.ctl("get", "config").must(t, 0, "/last")
}

// makeReleasedData runs a released control until it has written a snapshot.
func makeReleasedData(t *testing.T, old binaries) {
	c := &cluster{t: t, dir: t.TempDir(), version: old}
	c.begin()
	n := c.addNode("n1")
	n.program = old.pyserve
	c.start(n)
	c.connected("n1")
	c.ctl("token", "create", "--node-pattern", "edge-*", "--ttl", "0").must(t, 0)
	c.ctl("context", "create", "carol", "--role", "editor").must(t, 0)
	for i := range 70 {
		c.mustApply(route(fmt.Sprintf("/r%d", i), 1))
	}
	c.ctl("apply", c.write("last.yaml", route("/last", 1)), "--message", "the last one").must(t, 0)
	snapshots := filepath.Join(c.control.dataDir, "store", "snapshots")
	for deadline := time.Now().Add(2 * time.Minute); ; time.Sleep(time.Second) {
		if found, _ := filepath.Glob(filepath.Join(snapshots, "*", "state.bin")); len(found) > 0 && !strings.Contains(found[0], ".tmp") {
			break
		}
		if time.Now().After(deadline) {
			t.Fatal("the released control writes no snapshot")
		}
	}
	c.ctl("rollback").must(t, 0) // entries after the snapshot
	c.ctl("apply", c.write("last.yaml", route("/last", 1)), "--message", "the last one").must(t, 0)
	n.stop(t)
	c.control.stop(t)
	runTar(t, "-czf", releasedData, "-C", c.dir, "--owner=0", "--group=0", "control")
}

func runTar(t *testing.T, args ...string) {
	t.Helper()
	if out, err := exec.Command("tar", args...).CombinedOutput(); err != nil {
		t.Fatalf("tar: %v\n%s", err, out)
	}
}
