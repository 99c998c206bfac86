package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

// startDefault starts program on a machine with only the given flags, its name and its data directory.
func (l *lab) startDefault(program, kind, name, on string, flags ...string) *process {
	l.t.Helper()
	args := append([]string{kind, "--name", name, "--data-dir", filepath.Join(l.dir, name)}, flags...)
	if kind == "node" {
		return l.start(name, on, program, nil, append(args, "--token-file", filepath.Join(l.dir, "control", "join-token"))...)
	}
	p := l.start(name, on, program, nil, args...)
	eventually(l.t, "the control node is ready", func() string { return needs200(l.statusLine(on, "127.0.0.1:7401", "/readyz")) })
	return p
}

// seesNodes waits until the node on a machine has exactly n nodes alive in gossip. It asks the node through loopback.
func (l *lab) seesNodes(on string, n int) {
	l.t.Helper()
	eventually(l.t, fmt.Sprintf("%s sees %d nodes in gossip", on, n), func() string {
		r := runToEnd(l.t, command{name: "pyservectl", program: "ip", args: []string{
			"netns", "exec", l.machines[on].namespace, programs.pyservectl,
			"--context", filepath.Join(l.dir, "control", "admin.yaml"), "--control", "127.0.0.1:7946", "status", "-o", "json",
		}}, "")
		var s status
		if json.Unmarshal([]byte(r.stdout), &s) != nil || !strings.Contains(r.stderr, "using the node at") ||
			len(s.Nodes) != n || slices.ContainsFunc(s.Nodes, func(r row) bool { return r.Gossip != "alive" }) {
			return r.stdout + r.stderr
		}
		return ""
	})
}

func TestGossipAddressIsDerived(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ listen, control string }{
		"IPv4":           {"10.213.77.1:7400", "10.213.77.1:7400"},
		"IPv6":           {"[fd00:77::1]:7400", "[fd00:77::1]:7400"},
		"wildcard":       {":7400", "10.213.77.1:7400"},
		"loopback first": {"0.0.0.0:7400", "localhost:7400,10.213.77.1:7400"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			machines := []string{"control", "n1", "n2"}
			l := newLab(t, machines...)
			if name == "IPv6" {
				for i, on := range machines {
					address := fmt.Sprintf("fd00:77::%d/64", i+1)
					l.must("ip", "-n", l.machines[on].namespace, "address", "add", address, "dev", "eth0", "nodad")
				}
			}
			l.startDefault(programs.pyserve, "control", "control", "control", "--listen", tt.listen)
			for _, on := range machines {
				l.startDefault(programs.pyserve, "node", "on-"+on, on, "--control", tt.control)
			}
			for _, on := range machines {
				l.seesNodes(on, 3)
			}
		})
	}
}

func TestDerivedGossipAddressInUse(t *testing.T) {
	t.Parallel()
	l := newLab(t, "control")
	address := l.machines["control"].address
	l.startDefault(programs.pyserve, "control", "control", "control", "--listen", address+":7400")
	l.startDefault(programs.pyserve, "node", "n1", "control", "--control", address+":7400", "--admin", "127.0.0.1:7411",
		"--gossip", address+":7946")
	l.shows("n1 is alive in gossip", func(s status) bool { return s.row("n1").Gossip == "alive" })
	n2 := l.startDefault(programs.pyserve, "node", "n2", "control", "--control", address+":7400")
	n2.logs(t, "cannot bind the derived gossip address")
	l.seesNodes("control", 2)
}

// The nodes of 0.3.0 gossip on loopback. The one on the control node's machine is a member under that address.
func TestInPlaceUpgradeDerivesGossipAddress(t *testing.T) {
	t.Parallel()
	old := released(t, "0.3.0")
	machines := []string{"control", "n1"}
	l := newLab(t, machines...)
	control, program := l.machines["control"].address+":7400", filepath.Join(l.dir, "pyserve")
	install := func(from string) {
		l.must("cp", "--remove-destination", from, program)
	}
	install(old.pyserve)
	leader := l.startDefault(programs.pyserve, "control", "control", "control", "--listen", control)
	var nodes []*process
	for _, on := range machines {
		nodes = append(nodes, l.startDefault(program, "node", "on-"+on, on, "--control", control))
	}
	l.shows("both nodes, and the local one in gossip", func(s status) bool {
		return s.row("on-control").Gossip == "alive" && s.row("on-n1").State != ""
	})
	l.apply("server: {port: 8080, reverse_proxy: [{path: /, respond: {}}]}").must(t, 0)
	install(programs.pyserve)
	for i, n := range nodes {
		t.Cleanup(func() { l.killAll(machines[i]) })
		n.signal(t, syscall.SIGUSR2)
	}
	leader.logs(t, `"member left" member=on-control role=node address=127.0.0.1:7946`)
	leader.logs(t, "member=on-control role=node address="+l.machines["control"].address+":7946")
	for _, on := range machines {
		l.seesNodes(on, 2)
	}
	l.shows("both nodes alive, without notes", func(s status) bool {
		return !slices.ContainsFunc(s.Nodes, func(r row) bool { return r.Gossip != "alive" || r.Note != "" })
	})
}

// killAll kills the processes of a machine, including those that the test did not start directly.
func (l *lab) killAll(on string) {
	pids, err := exec.Command("ip", "netns", "pids", l.machines[on].namespace).Output()
	if err != nil {
		l.t.Errorf("ip netns pids: %v", err)
	}
	for field := range strings.FieldsSeq(string(pids)) {
		if pid, err := strconv.Atoi(field); err == nil && pid != os.Getpid() { // statusLine may have left a thread there
			syscall.Kill(pid, syscall.SIGKILL)
		}
	}
}
