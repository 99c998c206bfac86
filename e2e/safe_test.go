package e2e

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
)

// safeRoutes returns a config whose watch never ends by itself, with a route /rN for each backend.
func safeRoutes(backends ...string) string {
	text := "server:\n  host: 127.0.0.1\n  rollout: {strategy: safe, watch: 1h}\n  reverse_proxy:\n"
	for i, backend := range backends {
		text += fmt.Sprintf("    - {path: /r%d, backends: [%s]}\n", i, backend)
	}
	return text
}

// keepRequesting sends requests for a path to every node, whatever their result, until stop is called.
func keepRequesting(c *cluster, path string) (stop func()) {
	ctx, cancel := context.WithCancel(c.t.Context())
	var group sync.WaitGroup
	for _, address := range c.listens() {
		for range 20 {
			probe(address, path)
		}
		group.Go(func() {
			for ticker := time.Tick(25 * time.Millisecond); ctx.Err() == nil; <-ticker {
				probe(address, path)
			}
		})
	}
	stop = func() { cancel(); group.Wait() }
	c.t.Cleanup(stop)
	return stop
}

func TestSafeRefusesPredictedHarm(t *testing.T) {
	t.Parallel()
	c, good := newCluster(t, "n1"), newBackend(t, "good").address()
	c.mustApply(safeRoutes(good, good))
	keepRequesting(c, "/r0")
	closed := c.write("closed.yaml", safeRoutes(porttest.Closed(t).String(), good))
	c.ctl("plan", closed, "--detailed-exitcode").expect(t, 1, "route /r0 would have no reachable backend", "--yes")
	c.ctl("plan", closed, "--detailed-exitcode", "--untrusted").expect(t, 3, "no backend was contacted")
	c.ctl("apply", closed).expect(t, 1, "nothing was changed", "100%", "route /r0 would have no reachable backend", "--yes")
	c.apply(safeRoutes("{service: typo}", good)).expect(t, 1, "no reachable backend (service:typo")
	c.apply(route("/r1", port(good))).expect(t, 1, "route /r0 would get 404")
	c.apply(safeRoutes(good), "--detach").expect(t, 0) // /r1 has no traffic
	c.ctl("rollout", "status").expect(t, 0, "watching: revision 2")
	c.ctl("history").expect(t, 0, "2 (active, watching)")
	c.ctl("rollout", "promote").expect(t, 0, "done", "promoted by a user")
}

// TestSafeSurvivesTheLeader kills the leader in each phase of an apply whose backend fails.
func TestSafeSurvivesTheLeader(t *testing.T) {
	t.Parallel()
	c, good := newFailoverCluster(t, "n1"), newBackend(t, "good").address()
	controls := []*daemon{c.control, c.addControl("c2", c.control), c.addControl("c3", c.control)}
	c.controlsShow("c2", "c3", "control")
	c.mustApply(safeRoutes(good, good, good, good))
	original := c.converged().Digest
	for i, phase := range []string{"prediction", "watch", "rollback", "waves"} {
		if phase == "waves" {
			c.start(c.addNode("n2"))
			c.connected("n2")
		}
		var broken, contacted atomic.Bool
		next := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if broken.Load() {
				w.WriteHeader(http.StatusInternalServerError)
			}
		}))
		next.Config.ConnState = func(net.Conn, http.ConnState) { contacted.Store(true) }
		next.Start()
		t.Cleanup(next.Close)
		backends := []string{good, good, good, good}
		backends[i] = next.Listener.Addr().String() // a route whose baseline has no failures yet
		file, leader, revision := c.write(phase+".yaml", safeRoutes(backends...)), c.leads(controls...), c.converged().Revision
		stop := keepRequesting(c, fmt.Sprint("/r", i))
		applied := make(chan result, 1)
		go func() { applied <- c.ctl("apply", file) }()
		switch phase {
		case "prediction":
			testenv.Eventually(t, "a node probes the backend", contacted.Load)
		case "watch":
			leader.logs(t, fmt.Sprintf(`msg="new revision" revision=%d `, revision+1))
		case "rollback":
			broken.Store(true)
			leader.logs(t, fmt.Sprintf(`msg="new revision" revision=%d `, revision+2))
		case "waves":
			leader.logs(t, `msg="starting the next wave"`)
		}
		leader.kill()
		broken.Store(true)
		(<-applied).must(t, 1, fmt.Sprintf("rolled back: revision %d", revision+1))
		stop()
		if c.start(leader); !c.up(leader) {
			t.Fatalf("%s did not restart:\n%s", leader.name, leader.stderr.String())
		}
		c.controlsShow("c2", "c3", "control")
		if got := c.converged().Digest; got != original {
			t.Fatalf("after the leader failed during the %s, the digest is %s, want %s", phase, got, original)
		}
	}
}
