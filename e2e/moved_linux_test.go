package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// move gives a machine a new address, as happens when a container restarts.
func (l *lab) move(name string) {
	l.t.Helper()
	m := l.machines[name]
	l.must("ip", "-n", m.namespace, "address", "flush", "dev", "eth0")
	m.address = strings.Replace(m.address, "10.213.77.", "10.213.77.1", 1)
	l.must("ip", "-n", m.namespace, "address", "add", m.address+"/24", "dev", "eth0")
}

// After the move, the control nodes can find each other only through the node's gossip.
func TestControlsThatAllMovedAreFoundAgain(t *testing.T) {
	t.Parallel()
	controls := []string{"control", "c2", "c3"}
	l := newLab(t, append(controls, "n1")...)
	first := l.machines["control"].address + ":7400"
	running := []*process{l.pyserve("control", "control")}
	ready := func(name string) {
		eventually(t, name+" is ready", func() string { return needs200(l.statusLine(name, "127.0.0.1:7401", "/readyz")) })
	}
	ready("control")
	for _, name := range controls[1:] {
		running = append(running,
			l.pyserve("control", name, "--join", first, "--token-file", filepath.Join(l.dir, "control", "control-token")))
		ready(name)
	}
	l.pyserve("node", "n1", "--control", first, "--token-file", filepath.Join(l.dir, "control", "join-token"))
	l.shows("n1 is connected", func(s status) bool {
		return len(s.Nodes) == 1 && s.Nodes[0].State != "" && s.Nodes[0].Gossip == "alive"
	})
	l.apply(fixedRoute("/a")).must(t, 0)
	admin, err := os.ReadFile(filepath.Join(l.dir, "control", "admin.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	laptop := filepath.Join(l.dir, "laptop.yaml")
	if err := os.WriteFile(laptop, admin, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, name := range controls {
		eventually(t, name+" remembers n1", func() string {
			peers, err := os.ReadFile(filepath.Join(l.dir, name, "peers.json"))
			if err != nil || !strings.Contains(string(peers), "node:n1") {
				return fmt.Sprintf("%s %v", peers, err)
			}
			return ""
		})
	}
	for _, p := range running {
		p.kill()
	}
	for _, name := range controls {
		l.move(name)
	}
	for _, name := range controls {
		l.pyserve("control", name)
	}
	ready("control")
	l.shows("n1 is connected again", func(s status) bool { return len(s.Nodes) == 1 && s.Nodes[0].State == "ready" })
	// A context with stale addresses finds the control nodes through a node and saves their new addresses.
	eventually(t, "the controls have elected a leader and apply again", func() string {
		return l.apply(fixedRoute("/b"), "--context", laptop, "--control", l.machines["n1"].address+":7946").problem(0, nil)
	})
	l.apply(fixedRoute("/c"), "--context", laptop).must(t, 0)
	eventually(t, "n1 serves the new revision", func() string { return l.served("n1", "/c") })
}

func fixedRoute(path string) string {
	return fmt.Sprintf("server:\n  reverse_proxy:\n    - {path: %s, respond: {body: ok}}\n", path)
}
