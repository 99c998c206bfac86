package ratelimit

import (
	"fmt"
	"testing"
	"time"
)

// client sends requests to a simulated cluster and counts the outcomes.
type client struct {
	*cluster
	sent, rejected int
}

// send sends n requests at once to the i-th live node, and then waits.
func (c *client) send(i, n int, pause time.Duration) {
	live := c.names()
	m := c.node(live[i%len(live)])
	for range n {
		c.sent++
		if _, ok := m.shared.Allow(c.key, c.now); !ok {
			c.rejected++
		}
	}
	c.run(pause, 0)
}

// lightTraffic lists clients that use at most 40% of the rate and burst. Each function sends one round.
var lightTraffic = map[string]func(c *client, burst int, fill time.Duration){
	"nodes in turn": func(c *client, burst int, fill time.Duration) {
		for i := range 12 {
			c.send(i, 1, max(20*time.Millisecond, 3*fill/time.Duration(burst)))
		}
		c.run(1500*time.Millisecond, 0)
	},
	"burst after a pause": func(c *client, burst int, fill time.Duration) {
		c.send(c.random.IntN(100), min(burst*4/10, 500), fill+time.Duration(c.random.IntN(300))*time.Millisecond)
	},
	"burst after a request to another node": func(c *client, burst int, fill time.Duration) {
		i := c.random.IntN(100)
		c.send(i, 1, 60*time.Millisecond)
		c.send(i+1, 1, 60*time.Millisecond)
		c.send(i+1, min(burst*4/10-2, 500), fill)
	},
	"steady, then another node": func(c *client, burst int, fill time.Duration) {
		i, n := c.random.IntN(100), min(max(1, burst/50), 20)
		for range 20 {
			c.send(i, n, max(5*time.Millisecond, fill*time.Duration(n)*10/4/time.Duration(burst)))
		}
	},
}

// clusterChanges happen after the first round of traffic.
var clusterChanges = map[string]func(c *cluster){
	"no change":       func(*cluster) {},
	"owner killed":    func(c *cluster) { c.node("n2").dead = true; c.gossip(time.Second) },
	"owner vanishes":  func(c *cluster) { c.node("n2").dead, c.node("n2").silent = true, true; c.gossip(time.Second) },
	"new owner joins": (*cluster).addOwner,
	"owner of 0.2.0":  func(c *cluster) { c.node("n2").shared.Allocator.nodes.Store(0) }, // it reserves the whole surplus
}

func TestClientWellBelowTheLimitIsNeverRejected(t *testing.T) {
	rates := []Rate{{100_000, time.Second, 100_000}, {1000, time.Second, 200}, {20, time.Second, 20}}
	for name, round := range lightTraffic {
		for event, change := range clusterChanges {
			for _, rate := range rates {
				for _, nodes := range []int{3, 10} {
					c := &client{cluster: newCluster(nodes, rate)}
					c.makeOwner("n2")
					for i := range 4 {
						if round(c, int(rate.Burst), rate.Fill()); i == 0 {
							change(c.cluster)
						}
					}
					if c.rejected != 0 {
						t.Errorf("%s, %s, %d nodes, %v: %d of %d requests rejected, want 0", name, event, nodes, rate, c.rejected, c.sent)
					}
				}
			}
		}
	}
}

// 0.2.0 nodes allow nothing beyond their current grant, so the owner must keep quota for each of them.
func TestOwnerReservesQuotaForOtherNodes(t *testing.T) {
	c := &client{cluster: newCluster(3, Rate{100_000, time.Second, 100_000})}
	for _, m := range c.nodes {
		m.shared.headroom = 0
	}
	for range 8 {
		lightTraffic["nodes in turn"](c, 100_000, time.Second)
	}
	if c.rejected != 0 {
		t.Errorf("%d of %d requests rejected, want 0", c.rejected, c.sent)
	}
}

// The bounds are quoted in docs/reference/traffic.md.
func TestClientCannotGainByChangingNodes(t *testing.T) {
	const burst, rounds = 100, 30
	rate := Rate{burst, time.Second, burst}
	for _, nodes := range []int{2, 3, 10} {
		for _, step := range []time.Duration{0, 60 * time.Millisecond, 300 * time.Millisecond} {
			for _, pause := range []time.Duration{100 * time.Millisecond, 1100 * time.Millisecond, 2500 * time.Millisecond} {
				t.Run(fmt.Sprint(nodes, " nodes, ", step, " apart, pauses of ", pause), func(t *testing.T) {
					c := &client{cluster: newCluster(nodes, rate)}
					for c.now < rounds*time.Second {
						for i := range nodes {
							c.send(i, burst, step)
						}
						limit := int(c.now/rate.EmissionInterval()) + burst + nodes*burst/2
						if got := c.sent - c.rejected; got > limit {
							t.Fatalf("%d requests allowed after %s, want at most %d", got, c.now, limit)
						}
						c.run(pause, 0)
					}
				})
			}
		}
	}
}

func TestNodeWithoutGrantsFallsBackToItsShare(t *testing.T) {
	q, allowed := NewQuotas(Rate{1000, time.Second, 1000}, 100), 0
	for now := time.Duration(0); now < 10*time.Second; now += time.Millisecond {
		if _, ok := q.Allow(1, 4, now); ok && now >= 2*time.Second {
			allowed++
		}
		if now%SyncInterval == 0 {
			q.Failed(q.Requests(4, now, nil)[0])
		}
	}
	if allowed != 2000 {
		t.Errorf("%d requests allowed in 8 s, want 2000", allowed)
	}
}
