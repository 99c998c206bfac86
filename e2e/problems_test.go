package e2e

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// A route fails while its health check passes. Every command must show that, and only to those who may see it.
func TestFailingRouteIsReportedAndExplained(t *testing.T) {
	t.Parallel()
	broken := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusInternalServerError)
	}))
	t.Cleanup(broken.Close)
	c, good := newCluster(t, "n1"), newBackend(t, "good")
	config := func(port int) string {
		return fmt.Sprintf("server: {reverse_proxy: [{name: api, path: /api, host: 127.0.0.1, port: %d}]}", port)
	}
	c.mustApply(config(good.port))
	c.ctl("team", "create", "shop", "--hosts", "shop.test").must(t, 0)
	port := broken.Listener.Addr().(*net.TCPAddr).Port
	c.mustApply(config(port))
	node := "http://" + c.nodes[0].listen
	trickle(t, node+"/api/x")
	c.problemsAre(nil, "route_failing api")

	c.ctl("status").must(t, 0, "100% of requests to api are failing", "pyservectl rollback 1")
	c.ctl("status", "-o", "json").must(t, 0, `"severity": "critical"`, `"revision": 2`, `"notices": [`)
	c.ctl("status", "--strict", "--team", "shop", "-o", "json").must(t, 0, `"problems": []`, `"notices": []`)
	for _, target := range []string{"api", node + "/api/y"} {
		c.ctl("why", target).must(t, 0, "100% errors", "p95", local(port), "responded with status 500")
	}
	c.ctl("why", local(port)).must(t, 0, "100% errors")
	c.ctl("why", node+"/nothing").expect(t, 1, "no route matches /nothing")
	c.ctl("why", "apii").expect(t, 1, "no route has this name")

	probe(c.nodes[0].listen, "/missing")
	failures := decode(t, c.ctl("get", "failures", "--route", "api", "-o", "json").must(t, 0))
	checkKeys(t, "a failure", first(t, failures["failures"]), "id", "route", "status", "reason")
	if r := c.ctl("get", "failures", "--route", "none").must(t, 0, "/missing"); strings.Contains(r.stdout, "/api") {
		t.Errorf("--route none lists another route:\n%s", r.stdout)
	}
	c.ctl("get", "failures", "--route", "apii").expect(t, 1, "not found")
	c.ctl("get", "failures", "--team", "shop", "-o", "json").must(t, 0, `"failures": []`)
}

func TestPurgeCountsResponses(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	c.mustApply(fmt.Sprintf("server: {reverse_proxy: [{backends: [%s], cache: {default_ttl: 1h}}]}", newBackend(t, "b").address()))
	eventually(t, "purge removes both nodes' copies of two URLs", func() string {
		for _, n := range c.nodes {
			for _, path := range []string{"/a/1", "/a/2", "/b"} {
				probe(n.listen, path)
			}
		}
		return c.ctl("purge", "--prefix", "/a/").problem(0, []string{"removed 4 responses", "purged, on 2 nodes"})
	})
	c.ctl("purge", "/typo").must(t, 0, "removed 0 responses")
}
