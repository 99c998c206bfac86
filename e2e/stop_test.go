package e2e

import (
	"fmt"
	"net/http"
	"strings"
	"syscall"
	"testing"
)

// TestStoppedNodeCompletesItsRequests checks that in-flight requests succeed after SIGTERM.
func TestStoppedNodeCompletesItsRequests(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	b := newBackend(t, "b")
	c.mustApply(fmt.Sprintf("server:\n  reverse_proxy:\n    - {path: /api, host: 127.0.0.1, port: %[1]d}\n"+
		"    - {path: /ws, host: 127.0.0.1, port: %[1]d}\n", b.port))
	n1, n2 := c.node("n1"), c.node("n2")

	const inProgress = 50
	l := startLoad(t, []string{n1.listen}, "/api/held", inProgress, inProgress)
	b.awaitHeld(t, inProgress)
	others := startLoad(t, []string{n2.listen}, "/api/x", 2, 0)
	n1.signal(t, syscall.SIGTERM)
	eventually(t, "n1 accepts no more connections", func() string {
		if !isFree(port(n1.listen)) {
			return "n1 still listens"
		}
		return ""
	})
	eventually(t, "/readyz reports that n1 drains", func() string {
		r := get(t, newClient(t, nil, false), "http://"+n1.admin+"/readyz")
		if r.status != http.StatusServiceUnavailable || !strings.Contains(r.body, "draining") {
			return fmt.Sprintf("%d %s", r.status, r.body)
		}
		return ""
	})
	if n1.hasEnded() {
		t.Fatal("n1 did not wait for its requests")
	}
	close(b.release)
	l.finish(t)
	if code := n1.wait(t); code != 0 {
		t.Errorf("exit code %d", code)
	}
	others.reaches(t, 100)
	others.finish(t)
	s := c.statusShows("n1 left", func(s status) bool { return s.row("n1").State == "left" })
	if !s.Converged {
		t.Errorf("a stopped node must not count as a lack of convergence: %+v", s)
	}
	c.apply(route("/", b.port)).expect(t, 0, "served by 1 node")
}

// TestStopUnderLoadLosesNoRequest stops a node whose clients reuse their connections. The node announces the
// close in a response, so no request is lost.
func TestStopUnderLoadLosesNoRequest(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	c.mustApply(route("/", newBackend(t, "b").port))
	n := c.node("n1")
	l := startLoad(t, []string{n.listen}, "/x", 16, 0)
	l.untilClosed.Store(true)
	l.reaches(t, 2_000)
	n.stop(t)
	l.finish(t)
}

// TestSecondSignalStopsImmediately checks that the node does not wait for in-flight requests.
func TestSecondSignalStopsImmediately(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	b := newBackend(t, "b")
	c.mustApply(route("/", b.port))
	n := c.node("n1")
	startLoad(t, []string{n.listen}, "/held", 1, 1)
	b.awaitHeld(t, 1)
	n.signal(t, syscall.SIGTERM)
	n.logs(t, "a second signal exits immediately")
	n.signal(t, syscall.SIGTERM)
	if code := n.wait(t); code != 2 {
		t.Errorf("exit code %d, want 2", code)
	}
}

// TestControlStopsDuringAWatch checks that the control node closes the `status -w` stream with a reason and
// without waiting for the client, and that the client reconnects after the restart.
func TestControlStopsDuringAWatch(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	c.mustApply(route("/", newBackend(t, "b").port))
	p := launch(t, command{
		name: "status -w", program: programs.pyservectl, args: []string{"--context", c.admin(), "status", "-w"}, dir: c.dir,
	})
	eventually(t, "status -w shows the status", func() string {
		if !strings.Contains(p.stdout.String(), "converged") {
			return "not yet"
		}
		return ""
	})
	c.control.stop(t)
	if strings.Contains(c.control.stderr.String(), "level=ERROR") || strings.Contains(c.control.stderr.String(), "level=WARN") {
		t.Errorf("control logs a problem while it stops:\n%s", c.control.stderr.String())
	}
	shown := len(p.stdout.String())
	c.restartControl()
	eventually(t, "status -w shows the status again", func() string {
		if !strings.Contains(p.stderr.String(), "control node is stopping; reconnecting") {
			return "the reason is missing: " + p.stderr.String()
		}
		if !strings.Contains(p.stdout.String()[shown:], "converged") {
			return "not yet"
		}
		return ""
	})
}

// TestNodeStopsWithAnOpenTunnel uses a client that ignores the end of the drain. The node must stop anyway
// and leave gossip gracefully.
func TestNodeStopsWithAnOpenTunnel(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	c.mustApply(route("/", newBackend(t, "b").port))
	socket := dialWebSocket(t, "ws://"+c.node("n1").listen+"/ws", nil)
	exchange(t, socket, 1, []byte("hello"))
	c.node("n1").stop(t)
	c.statusShows("n1 left in gossip too", func(s status) bool { return s.row("n1").State == "left" && s.row("n1").Gossip == "left" })
}

// TestNodeStopsWhileItWaitsForControl checks that a node exits cleanly while the control node is unreachable.
func TestNodeStopsWhileItWaitsForControl(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.control.stop(t)
	n := c.addNode("n1")
	c.start(n)
	n.logs(t, "cannot enroll yet")
	n.stop(t)
	if strings.Contains(n.stderr.String(), "pyserve:") {
		t.Errorf("unexpected error:\n%s", n.stderr.String())
	}
}
