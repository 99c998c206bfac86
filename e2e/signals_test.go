package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
)

// problemsAre waits until status --strict reports these problems, each as "kind subject".
func (c *cluster) problemsAre(flags []string, want ...string) {
	c.t.Helper()
	eventually(c.t, "status lists the problems", func() string {
		r := c.ctl(append([]string{"status", "--strict", "-o", "json"}, flags...)...)
		var out struct {
			Problems []struct{ Kind, Subject string }
		}
		if err := json.Unmarshal([]byte(r.stdout), &out); err != nil {
			return fmt.Sprintf("%v: %s", err, r.stderr)
		}
		var got []string
		for _, p := range out.Problems {
			got = append(got, strings.TrimSpace(p.Kind+" "+p.Subject))
		}
		if !slices.Equal(got, want) {
			return fmt.Sprintf("got %q, want %q", got, want)
		}
		return r.problem(min(len(want), 1), nil)
	})
}

func TestStatusAndMaintenanceReportOutages(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	n, backend := c.nodes[0], newBackend(t, "b1")
	config := func(name string) string {
		return fmt.Sprintf(`server:
  reverse_proxy:
    - {name: %s, path: /shop, host: 127.0.0.1, port: %d}
    - {name: blog, hosts: [blog.example], host: 127.0.0.1, port: %[2]d}
`, name, backend.port)
	}
	c.mustApply(config("shop"))
	c.problemsAre(nil)
	c.ctl("status", "-o", "json").must(t, 0, `"problems": []`, `"cluster": ""`)

	c.ctl("maintenance", "http://"+n.listen+"/shop/cart", "--for", "1h").must(t, 0, "shop: closed")
	c.ctl("maintenance", "blog.example", "--for", "1h").must(t, 0, "blog: closed")
	c.ctl("maintenance", "end", "http://blog.example/2026").must(t, 0, "blog: open")
	c.mustApply(config("store"))
	if got := probe(n.listen, "/shop"); got != http.StatusServiceUnavailable {
		t.Errorf("after the rename: got status %d, want 503", got)
	}
	c.ctl("get", "routes").must(t, 0, "NAME", "store")
	c.ctl("backend", "drain", backend.address(), "--force").must(t, 0)
	c.problemsAre(nil, "route_down blog", "route_down store", "maintenance store")
	c.ctl("status").must(t, 0, "route store is in maintenance")

	c.control.kill()
	c.problemsAre([]string{"--control", n.gossip}, "no_leader", "route_down blog", "route_down store", "maintenance store")
}

func TestPlanAndHistoryReportWhatChanges(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	a, b := newBackend(t, "a"), newBackend(t, "b")
	one := fmt.Sprintf("server:\n  reverse_proxy:\n    - {path: /api, host: 127.0.0.1, port: %d}\n", a.port)
	merged := one + fmt.Sprintf("    - {path: /api, host: 127.0.0.1, port: %d}\n", b.port)
	c.mustApply(one)
	probe(c.nodes[0].listen, "/api")
	plan := c.ctl("plan", c.write("merged.yaml", merged)).must(t, 1, "/api: 50 % of its requests would move", b.address()+" 0 % → 50 %")
	if strings.Contains(plan.stdout, "none would be routed differently") {
		t.Errorf("plan denies the change:\n%s", plan.stdout)
	}

	c.apply(merged, "--strategy", "waves", "--detach", "--message", "second backend").must(t, 0)
	c.ctl("rollout", "abort").must(t, 0)
	c.ctl("history").must(t, 0, "2 (aborted)", "second backend (a user aborted the rollout)", "1 (active)")
	history := decode(t, c.ctl("history", "-o", "json").must(t, 0))
	checkKeys(t, "a rolled-back revision", first(t, history["rolled_back"]), "revision", "author", "state", "reason")
	if got := first(t, history["revisions"]).(map[string]any)["revision"]; got != 1.0 {
		t.Errorf("first revision in JSON: got %v, want 1", got)
	}
}
