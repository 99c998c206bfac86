package e2e

import (
	"fmt"
	"strings"
	"sync"
	"testing"
)

// TestClusterRateLimitAppliesAcrossNodes exceeds a limit of 60 requests on three nodes at once, then kills a
// node. A node that has no reports about a client yet allows its own share, so up to 100 requests pass,
// compared with 180 without sharing.
func TestClusterRateLimitAppliesAcrossNodes(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2", "n3")
	b := newBackend(t, "b")
	const document = `server:
  reverse_proxy:
    - path: /
      port: %d
      rate_limit: {requests: 1, per: 1h, burst: 60, key: "header:X-Who", scope: cluster}
`
	c.mustApply(fmt.Sprintf(document, b.port))
	client := newClient(t, nil, false)
	metrics := func(d *daemon) string { return get(t, client, "http://"+d.admin+"/metrics").body }
	for _, n := range c.nodes {
		eventually(t, n.name+" sees two other nodes in gossip", func() string {
			if text := metrics(n); !strings.Contains(text, `pyserve_gossip_members{role="node",state="alive"} 3`) {
				return "got: " + text
			}
			return ""
		})
	}
	// passed sends far more requests than allowed, from each client to all nodes at once, and returns the
	// number that succeed.
	passed := func(round string, clients int, nodes ...*daemon) int {
		t.Helper()
		var senders sync.WaitGroup
		sums := make([]int, len(nodes))
		for i, n := range nodes {
			senders.Go(func() {
				own := newClient(t, nil, false)
				for range 2 {
					for who := range clients {
						for range 60 {
							switch r := get(t, own, "http://"+n.listen+"/", "X-Who", fmt.Sprint(round, who)); r.status {
							case 200:
								sums[i]++
							case 429:
								if r.header.Get("Retry-After") == "" {
									t.Error("status 429 without Retry-After")
								}
							default:
								t.Errorf("%s returns %d", n.name, r.status)
							}
						}
					}
				}
			})
		}
		senders.Wait()
		sum := 0
		for _, n := range sums {
			sum += n
		}
		t.Logf("%s: %v requests of %d clients pass at %d nodes; the limit is 60 for each client", round, sums, clients, len(nodes))
		return sum
	}
	if n := passed("all", 4, c.nodes...); n < 4*30 || n > 4*140 {
		t.Errorf("%d requests pass, want 60 to 100 for each of 4 clients", n)
	}
	for _, series := range []string{
		`pyserve_rate_limit_shared_requests_total{by="owner",route="/"}`, `pyserve_rate_limit_lent_requests_total{route="/"}`,
	} {
		eventually(t, series, func() string {
			for _, n := range c.nodes {
				for line := range strings.Lines(metrics(n)) {
					if count, is := strings.CutPrefix(line, series+" "); is && count != "0\n" {
						return ""
					}
				}
			}
			return "it is 0 on all nodes"
		})
	}
	c.node("n3").kill()
	if n := passed("others", 8, c.nodes[:2]...); n < 8*30 || n > 8*110 {
		t.Errorf("with one node dead %d requests pass, want 60 to 80 for each of 8 clients", n)
	}
}
