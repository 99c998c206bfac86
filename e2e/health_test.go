package e2e

import (
	"fmt"
	"strings"
	"testing"
)

// TestKilledBackendUnderLoad kills one of two backends. No request fails, and get backends reports the dead backend.
func TestKilledBackendUnderLoad(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	portA, portB := freePort(t), freePort(t)
	a := backendProcess(t, "a", portA)
	backendProcess(t, "b", portB)
	c.mustApply(fmt.Sprintf(`
server:
  reverse_proxy:
    - path: /
      backends:
        - {host: 127.0.0.1, port: %d}
        - {host: 127.0.0.1, port: %d}
      health_check: {type: http, path: /healthz, interval: 500ms, timeout: 500ms, healthy_threshold: 1, unhealthy_threshold: 2}
`, portA, portB))
	c.backendShows(local(portA), "healthy")
	c.backendShows(local(portB), "healthy")

	l := startLoad(t, c.listens(), "/x", 4, 0)
	l.reaches(t, 500)
	for round := range 2 {
		before := l.responsesFrom("a")
		l.reaches(t, 500)
		if l.responsesFrom("a") == before {
			t.Errorf("round %d: backend a received no request while it was healthy", round)
		}
		a.kill()
		dead := c.backendShows(local(portA), "unhealthy")
		if dead.Route != "/" || !strings.Contains(dead.Reason, "refused") || dead.Since == "" {
			t.Errorf("the row of a dead backend: %+v", dead)
		}
		c.ctl("get", "backends").expect(t, 0, "unhealthy", dead.Reason)
		c.backendShows(local(portB), "healthy")
		after := l.responsesFrom("a")
		l.reaches(t, 500)
		if l.responsesFrom("a") != after {
			t.Error("a dead backend responded")
		}
		a = backendProcess(t, "a", portA)
		if back := c.backendShows(local(portA), "healthy"); back.Reason != "" {
			t.Errorf("a healthy backend has a reason: %+v", back)
		}
	}
	l.reaches(t, 500)
	l.finish(t)
}
