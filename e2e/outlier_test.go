package e2e

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
)

// TestEjectionIsSharedWithOtherNodes uses a backend that fails every request. Two of three nodes eject it
// based on their own failures. The third learns of the ejection from them and never sends the backend a
// request.
func TestEjectionIsSharedWithOtherNodes(t *testing.T) {
	t.Parallel()
	withRemoteListener(t, func(l net.Listener) { checkSharedEjection(t, l) })
}

func checkSharedEjection(t *testing.T, l net.Listener) {
	c := newCluster(t, "n1", "n2", "n3")
	var requests atomic.Int64
	bad := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	bad.Listener.Close()
	bad.Listener = l
	bad.Start()
	t.Cleanup(bad.Close)
	address, good := bad.Listener.Addr().String(), newBackend(t, "good")
	c.mustApply(fmt.Sprintf(`server:
  reverse_proxy:
    - path: /
      backends: [{host: %s, port: %d}, {host: 127.0.0.1, port: %d}]
      health_check: {type: none}
      outlier_detection: {consecutive_failures: 5, base_ejection_time: 1h, max_ejection_time: 1h}
`, remoteHost, remotePort, good.port))
	for _, n := range c.nodes[:2] {
		client := newClient(t, nil, false)
		before := requests.Load()
		eventually(t, n.name+" ejects the backend", func() string {
			for range 12 {
				get(t, client, "http://"+n.listen+"/")
			}
			at := requests.Load()
			if get(t, client, "http://"+n.listen+"/"); requests.Load() != at {
				return "the backend still receives requests"
			}
			if get(t, client, "http://"+n.listen+"/"); requests.Load() != at {
				return "the backend still receives requests"
			}
			return ""
		})
		if lost := requests.Load() - before; lost > 5 {
			t.Errorf("%s has lost %d requests, want no more than 5", n.name, lost)
		}
	}
	if row := c.backendShows(address, "ejected"); row.Since == "" || row.Reason == "" {
		t.Errorf("%+v", row)
	}
	eventually(t, "all three nodes report the ejection", func() string {
		r := c.ctl("get", "backends", "-o", "json").must(t, 0)
		if !strings.Contains(r.stdout, `"ejected"`) || strings.Contains(r.stdout, `"nodes"`) { // "nodes" lists the nodes that disagree
			return "got: " + r.stdout
		}
		return ""
	})
	before, client := requests.Load(), newClient(t, nil, false)
	for range 20 {
		if r := get(t, client, "http://"+c.nodes[2].listen+"/"); r.status != http.StatusOK {
			t.Fatalf("n3 returns %d", r.status)
		}
	}
	if lost := requests.Load() - before; lost != 0 {
		t.Errorf("n3 has lost %d requests", lost)
	}
}
