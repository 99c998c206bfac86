package e2e

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestNodeServesWithinASecondWithoutControl restarts a node after a stop and after a kill, with the control
// node down. The node must serve its stored bundle within a second of starting.
func TestNodeServesWithinASecondWithoutControl(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	b := newBackend(t, "b")
	c.mustApply(route("/", b.port))
	c.control.stop(t)
	n := c.node("n1")
	client := newClient(t, nil, false)
	quickest := time.Hour
	// A start may take longer on a busy machine, so retry until one is fast enough.
	for i, deadline := 0, time.Now().Add(patience); i < 3 || quickest > time.Second && time.Now().Before(deadline); i++ {
		if i == 1 { // only once: two crashes within 30 s would make the node reject its bundle
			n.kill()
		} else {
			n.stop(t)
		}
		began := time.Now()
		c.start(n)
		c.ready(n)
		quickest = min(quickest, time.Since(began))
		get(t, client, "http://"+n.listen+"/x").received(t)
		if code := probe(n.admin, "/readyz"); code != http.StatusOK {
			t.Errorf("start %d: /readyz returns %d", i, code)
		}
		n.logs(t, "serving the last known good bundle")
		n.logs(t, "no connection to control")
	}
	if quickest > time.Second {
		t.Errorf("the quickest start took %s", quickest)
	}
}

// damageBundle flips a bit in the middle of a node's current bundle.
func damageBundle(t *testing.T, n *daemon) {
	t.Helper()
	path := filepath.Join(n.dataDir, "bundles", "current.bundle")
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	data[len(data)/2] ^= 1
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
}

// TestCorruptBundleIsSkipped checks that the node serves the previous bundle, reports the corruption, and
// refetches the latest bundle from the control node.
// added returns a config that keeps a route and adds another. A node would not fall back to a bundle with
// a route that has since been removed.
func added(kept, path string, port int) string {
	return fmt.Sprintf("server:\n  reverse_proxy:\n"+
		"    - {path: %s, host: 127.0.0.1, port: %[3]d}\n    - {path: %[2]s, host: 127.0.0.1, port: %[3]d}\n",
		kept, path, port)
}

func TestCorruptBundleIsSkipped(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	b := newBackend(t, "b")
	c.mustApply(route("/old", b.port))
	c.mustApply(added("/old", "/new", b.port))
	n := c.node("n1")
	client := newClient(t, nil, false)
	n.stop(t)
	c.control.stop(t)
	damageBundle(t, n)

	c.start(n)
	c.ready(n)
	n.logs(t, "skipped a bundle on disk")
	n.logs(t, "checksum mismatch")
	get(t, client, "http://"+n.listen+"/old/x").received(t)

	c.restartControl()
	s := c.converged()
	if got := s.row("n1"); got.Revision != 2 || got.Note != "" {
		t.Errorf("after the restart of control: %+v", got)
	}
	get(t, client, "http://"+n.listen+"/new/x").received(t)
	c.control.logs(t, "newest bundle on disk is unusable")

	// The latest bundle is back on disk.
	c.control.stop(t)
	n.kill()
	c.start(n)
	c.ready(n)
	get(t, client, "http://"+n.listen+"/new/x").received(t)
}

// TestRevisionThatCrashesANodeTwiceIsRejected checks that the node falls back to the previous revision and
// that status shows the reason. The node retries the revision after a clean restart.
func TestRevisionThatCrashesANodeTwiceIsRejected(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	b := newBackend(t, "b")
	n := c.node("n1")
	client := newClient(t, nil, false)
	crashTwice := func() {
		t.Helper()
		n.kill()
		c.start(n)
		c.ready(n)
		n.kill()
		c.start(n)
		c.ready(n)
	}
	c.mustApply(route("/good", b.port))
	bad := added("/good", "/bad", b.port)
	c.mustApply(bad)
	n.kill()
	c.start(n)
	c.ready(n)
	get(t, client, "http://"+n.listen+"/bad/x").received(t)
	n.kill()
	c.start(n)
	c.ready(n)
	n.logs(t, "fell back to the previous revision")
	get(t, client, "http://"+n.listen+"/good/x").received(t)
	const reason = "crashed 2 times within 30s of serving revision 2"
	s := c.statusShows("n1 rejected", func(s status) bool { return s.row("n1").State == "rejected" })
	if got := s.row("n1"); got.Revision != 1 || !strings.Contains(got.Note, reason) || s.Converged {
		t.Errorf("after two crashes: %+v", s)
	}
	if got := s.row("n2"); got.Revision != 2 || got.State != "ready" {
		t.Errorf("the other node: %+v", got)
	}
	c.apply(bad).expect(t, 1, "n1", reason)

	// The node accepts another revision.
	c.mustApply(added("/good", "/better", b.port))
	if got := c.converged().row("n1"); got.Revision != 3 || got.Note != "" {
		t.Errorf("after another apply: %+v", got)
	}
	get(t, client, "http://"+n.listen+"/better/x").received(t)

	// After a clean restart the node retries the rejected revision.
	crashTwice()
	c.statusShows("n1 rejected", func(s status) bool { return s.row("n1").State == "rejected" })
	n.stop(t)
	c.start(n)
	c.ready(n)
	c.statusShows("n1 at revision 3", func(s status) bool {
		return s.Converged && s.row("n1").State == "ready" && s.row("n1").Revision == 3
	})
	get(t, client, fmt.Sprintf("http://%s/better/x", n.listen)).received(t)
}

// TestFailedStartDoesNotCountAsACrash checks that a node keeps its revision after starts that failed because of a port
// in use.
func TestFailedStartDoesNotCountAsACrash(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	b := newBackend(t, "b")
	c.mustApply(route("/old", b.port))
	c.mustApply(route("/new", b.port))
	n := c.node("n1")
	n.stop(t)
	taken, err := net.ListenPacket("udp", n.gossip) // the node binds it only after it has loaded the bundle
	if err != nil {
		t.Fatal(err)
	}
	for range 3 {
		c.start(n)
		if code := n.wait(t); code != 2 || !strings.Contains(n.stderr.String(), "--gossip") {
			t.Fatalf("exit code %d: %s", code, n.stderr.String())
		}
	}
	taken.Close()
	c.start(n)
	c.ready(n)
	get(t, newClient(t, nil, false), "http://"+n.listen+"/new/x").received(t)
}
