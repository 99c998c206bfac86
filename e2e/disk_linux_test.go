package e2e

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
)

// newClusterOn is like newCluster but puts one daemon's data directory on a separate file system of size KiB.
func newClusterOn(t *testing.T, daemon string, size int, names ...string) *cluster {
	t.Helper()
	c := &cluster{t: t, dir: t.TempDir()}
	smallDisk(t, filepath.Join(c.dir, daemon), size)
	c.begin(names...)
	return c
}

// smallDisk mounts a file system of size KiB. It skips the test if the system does not permit that.
func smallDisk(t *testing.T, dir string, size int) {
	t.Helper()
	testenv.Root(t, "to mount a small disk")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Mount("pyserve-e2e", dir, "tmpfs", 0, fmt.Sprintf("size=%dk,mode=0700", size)); err != nil {
		testenv.Unavailable(t, "cannot mount a tmpfs: %v", err)
	}
	t.Cleanup(func() { // runs after the daemons have exited
		if err := syscall.Unmount(dir, 0); err != nil {
			t.Errorf("unmount %s: %v", dir, errors.Join(err, syscall.Unmount(dir, syscall.MNT_DETACH)))
		}
	})
}

// fill uses all free space on a daemon's disk. makeRoom frees it again.
func fill(t *testing.T, d *daemon) (makeRoom func()) {
	t.Helper()
	f, err := os.Create(filepath.Join(d.dataDir, "filler"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for page := make([]byte, 4096); err == nil; {
		_, err = f.Write(page)
	}
	if !errors.Is(err, syscall.ENOSPC) {
		t.Fatal(err)
	}
	return func() {
		t.Helper()
		if err := os.Remove(f.Name()); err != nil {
			t.Fatal(err)
		}
	}
}

// manyRoutes returns a config with a route for path and 200 unused routes that compress poorly and vary with
// salt.
func manyRoutes(path string, port int, salt int) string {
	document := strings.Builder{}
	document.WriteString(route(path, port))
	for i := range 200 {
		name := sha256.Sum256(fmt.Appendf(nil, "%d %d", salt, i))
		fmt.Fprintf(&document, "    - {path: /%x, host: 127.0.0.1, port: %d}\n", name, port)
	}
	return document.String()
}

// runs is the expected state of a cluster: its active config and revision.
type runs struct {
	document string
	revision uint64
}

// check compares the state of the cluster with the expected one.
func (r runs) check(c *cluster) {
	c.t.Helper()
	if s := c.status(); s.Revision != r.revision {
		c.t.Errorf("revision %d is active, want %d", s.Revision, r.revision)
	}
	if got := c.ctl("get", "config").must(c.t, 0); got.stdout != r.document {
		c.t.Errorf("the active document is\n%s\nwant\n%s", tail(got.stdout), tail(r.document))
	}
}

// exhaust fills the control node's disk, then applies configs until it reports a full disk, since its log
// preallocates space. It returns the state after the last successful apply.
func exhaust(t *testing.T, c *cluster, now runs, port int) (_ runs, makeRoom func()) {
	t.Helper()
	makeRoom = fill(t, c.control)
	salt := 0
	eventually(t, "control reports a full disk", func() string {
		salt++
		document := manyRoutes("/a", port, salt)
		switch r := c.apply(document); r.code {
		case 0:
			now = runs{document, now.revision + 1}
		default:
			r.must(t, 2, "no space left on device", "free some space")
		}
		r := get(t, newClient(t, nil, false), "http://"+c.control.admin+"/readyz")
		if r.status == http.StatusServiceUnavailable && strings.Contains(r.body, "no space left on device") {
			return ""
		}
		return fmt.Sprintf("/readyz returns %d %s", r.status, r.body)
	})
	return now, makeRoom
}

// TestControlWithAFullDisk checks that the control node rejects changes while its disk is full and recovers
// without a restart.
func TestControlWithAFullDisk(t *testing.T) {
	t.Parallel()
	c := newClusterOn(t, "control", 1024, "n1")
	b := newBackend(t, "b")
	c.mustApply(route("/a", b.port))
	l := startLoad(t, c.listens(), "/a/x", 1, 0)
	now, makeRoom := exhaust(t, c, runs{route("/a", b.port), 1}, b.port)

	refused := []string{filepath.Join(c.dir, "control"), "no space left on device", "free some space and try again"}
	c.apply(manyRoutes("/b", b.port, 0)).expect(t, 2, refused...)
	c.ctl("rollback").expect(t, 2, refused...)
	c.ctl("token", "create").expect(t, 2, refused...)
	c.ctl("status").expect(t, 0, refused...)
	now.check(c)
	l.reaches(t, 100)

	makeRoom()
	eventually(t, "control is ready again", func() string {
		if code := probe(c.control.admin, "/readyz"); code != http.StatusOK {
			return fmt.Sprintf("/readyz returns %d", code)
		}
		return ""
	})
	now.check(c)
	next := manyRoutes("/a", b.port, 0)
	c.mustApply(next)
	runs{next, now.revision + 1}.check(c)
	c.converged()
	l.reaches(t, 100)
	l.finish(t)
	if c.control.hasEnded() {
		t.Error("control has ended")
	}
}

// TestControlKilledWithAFullDisk restarts the control node while its disk is full. It must either serve the
// old state or exit with the reason. Once space is freed, it starts with the old state.
func TestControlKilledWithAFullDisk(t *testing.T) {
	t.Parallel()
	c := newClusterOn(t, "control", 1024, "n1")
	b := newBackend(t, "b")
	c.mustApply(route("/a", b.port))
	l := startLoad(t, c.listens(), "/a/x", 1, 0)
	now, makeRoom := exhaust(t, c, runs{route("/a", b.port), 1}, b.port)
	c.control.kill()
	c.start(c.control)
	eventually(t, "control serves or ends", func() string {
		if c.control.hasEnded() || probe(c.control.admin, "/readyz") != 0 {
			return ""
		}
		return "no response from " + c.control.admin
	})
	if !c.control.hasEnded() { // the kill freed a page: enough to start, but perhaps no more
		now.check(c)
		c.control.kill()
	} else if output := c.control.stderr.String(); c.control.wait(t) != 2 ||
		!strings.Contains(output, "no space left on device; free some space") {
		t.Errorf("control ended with %d and printed\n%s", c.control.wait(t), tail(output))
	}
	l.reaches(t, 100)

	makeRoom()
	c.restartControl()
	now.check(c)
	next := manyRoutes("/a", b.port, 0)
	c.mustApply(next)
	runs{next, now.revision + 1}.check(c)
	c.converged()
	l.reaches(t, 100)
	l.finish(t)
}

// TestNodeWithAFullDiskRefusesARevision checks that one full disk aborts the apply on all nodes, even after
// that node restarts. Once space is freed, the apply succeeds.
func TestNodeWithAFullDiskRefusesARevision(t *testing.T) {
	t.Parallel()
	c := newClusterOn(t, "n1", 256, "n1", "n2")
	b := newBackend(t, "b")
	client := newClient(t, nil, false)
	now := runs{route("/a", b.port), 1}
	c.mustApply(now.document)
	n1 := c.node("n1")
	makeRoom := fill(t, n1)
	l := startLoad(t, c.listens(), "/a/x", 1, 0)
	next := manyRoutes("/a", b.port, 1)
	refused := func() {
		t.Helper()
		c.apply(next).expect(t, 1, "node n1", "nothing was changed", n1.dataDir, "no space left on device", "free disk space")
		now.check(c)
		if s := c.status(); s.row("n1").Revision != 1 || s.row("n2").Revision != 1 || !s.Converged {
			t.Errorf("the status is %+v", s)
		}
		c.statusShows("why n1 refused", func(s status) bool { return strings.Contains(s.row("n1").Note, "no space left on device") })
		for _, n := range c.nodes {
			get(t, client, "http://"+n.listen+"/a/x").received(t)
		}
	}
	refused()
	l.reaches(t, 100)
	l.finish(t)

	n1.kill()
	c.start(n1)
	n1.logs(t, "serving the last known good bundle")
	c.ready(n1)
	get(t, client, "http://"+n1.listen+"/a/x").received(t)
	c.connected("n1")
	refused()

	l = startLoad(t, c.listens(), "/a/x", 1, 0)
	makeRoom()
	c.apply(next).must(t, 0, "served by 2 nodes")
	runs{next, 2}.check(c)
	c.converged()
	l.reaches(t, 100)
	l.finish(t)
}

// TestNodeWithAFullDiskEnrollsLater checks that the node logs the full disk and retries until space is freed.
func TestNodeWithAFullDiskEnrollsLater(t *testing.T) {
	t.Parallel()
	c := newClusterOn(t, "n1", 256)
	c.mustApply(route("/a", newBackend(t, "b").port))
	n := c.addNode("n1")
	makeRoom := fill(t, n)
	c.start(n)
	n.logs(t, "no space left on device")
	if code := probe(n.admin, "/readyz"); code != http.StatusServiceUnavailable {
		t.Errorf("/readyz returns %d", code)
	}
	makeRoom()
	c.ready(n)
	get(t, newClient(t, nil, false), "http://"+n.listen+"/a/x").received(t)
	c.converged()
}

// TestOneOfThreeControlsHasAFullDisk fills the leader's disk. Another control node takes over, no apply
// fails, and the old leader catches up once space is freed.
func TestOneOfThreeControlsHasAFullDisk(t *testing.T) {
	t.Parallel()
	c := newClusterOn(t, "control", 1024, "n1")
	c1 := c.control
	c2 := c.addControl("c2", c1)
	c3 := c.addControl("c3", c2)
	c.controlsShow("c2", "c3", "control")
	c.elect(c1, c2, c3)
	b := newBackend(t, "b")
	c.mustApply(route("/a", b.port))
	c.converged()
	makeRoom := fill(t, c1)
	now := runs{revision: 1}
	eventually(t, "the old leader reports a full disk", func() string {
		now.revision++
		now.document = manyRoutes("/a", b.port, int(now.revision))
		c.mustApply(now.document)
		r := get(t, newClient(t, nil, false), "http://"+c1.admin+"/readyz")
		if r.status == http.StatusServiceUnavailable && strings.Contains(r.body, "no space left on device") {
			return ""
		}
		return fmt.Sprintf("/readyz returns %d %s", r.status, r.body)
	})
	now.check(c)
	c.mustApply(route("/b", b.port))
	now = runs{route("/b", b.port), now.revision + 1}
	now.check(c)
	eventually(t, "status names the full disk", func() string {
		return c.ctl("status", "--strict").problem(1, []string{"problem (replication)", "no space left on device"})
	})

	makeRoom()
	eventually(t, "the old leader has caught up", func() string {
		rows := c.controls()
		for _, row := range rows {
			if !row.Reachable || row.Lag > 0 {
				return fmt.Sprintf("%+v", rows)
			}
		}
		if code := probe(c1.admin, "/readyz"); code != http.StatusOK {
			return fmt.Sprintf("/readyz returns %d", code)
		}
		return ""
	})
	now.check(c)
	c.converged()
}
