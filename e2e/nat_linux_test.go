package e2e

import (
	"path/filepath"
	"testing"
	"time"
)

// The node's own gossip port is closed. Others reach it through a mapped port.
func TestNodeWithAMappedGossipPortIsAlive(t *testing.T) {
	t.Parallel()
	l := newLab(t, "control", "n1")
	l.pyserve("control", "control")
	eventually(t, "control is ready", func() string { return needs200(l.statusLine("control", "127.0.0.1:7401", "/readyz")) })
	node := l.machines["n1"]
	l.must("ip", "netns", "exec", node.namespace, "nft", `
		add table ip mapped
		add chain ip mapped in { type nat hook prerouting priority -100; }
		add rule ip mapped in tcp dport 17946 redirect to :7946
		add rule ip mapped in udp dport 17946 redirect to :7946
		add chain ip mapped direct { type filter hook prerouting priority -150; }
		add rule ip mapped direct iifname eth0 tcp dport 7946 drop
		add rule ip mapped direct iifname eth0 udp dport 7946 drop`)
	l.pyserve("node", "n1", "--control", l.machines["control"].address+":7400",
		"--token-file", filepath.Join(l.dir, "control", "join-token"),
		"--advertise-gossip", node.address+":17946")
	l.shows("n1 is alive in gossip", func(s status) bool { return len(s.Nodes) == 1 && s.Nodes[0].Gossip == "alive" })
	// An unreachable member is declared dead within five seconds.
	for joined := time.Now(); time.Since(joined) < 7*time.Second; <-time.After(time.Second) {
		if s := l.status(); s.row("n1").Gossip != "alive" {
			t.Fatalf("after %s: %+v", time.Since(joined), s)
		}
	}
}
