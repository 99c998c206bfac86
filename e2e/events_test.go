package e2e

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

type clusterEvent struct {
	Sequence uint64 `json:"sequence"`
	Time     string `json:"time"`
	Kind     string `json:"kind"`
	Subject  string `json:"subject"`
	Message  string `json:"message"`
}

// events parses the output of `pyservectl events -o json`, one event per line.
func events(t *testing.T, text string) (all []clusterEvent) {
	t.Helper()
	for line := range strings.Lines(text) {
		if !strings.HasSuffix(line, "\n") {
			break // still being written
		}
		var e clusterEvent
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			t.Fatalf("not an event: %v: %q", err, line)
		}
		all = append(all, e)
	}
	return all
}

// TestEvents follows the events of a cluster through applies, a rollback and several failures.
func TestEvents(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	follow := launch(t, command{
		name: "events -f", program: programs.pyservectl, args: []string{"--context", c.admin(), "events", "-f", "-o", "json"}, dir: c.dir,
	})
	expectEvent := func(kind, subject, message string) {
		t.Helper()
		eventually(t, fmt.Sprintf("events contain %s %s", kind, subject), func() string {
			all := events(t, follow.stdout.String())
			if slices.ContainsFunc(all, func(e clusterEvent) bool {
				return e.Kind == kind && e.Subject == subject && strings.Contains(e.Message, message)
			}) {
				return ""
			}
			return fmt.Sprintf("%+v", all)
		})
	}
	expectEvent("control-started", "control", "no config applied yet")
	expectEvent("node-enrolled", "n1", "")
	expectEvent("node-connected", "n1", "no config yet")

	backend, closeBackend := hold(t) // the health check only connects
	listen := freePort(t)
	probed := func(path string, listen int) string {
		return fmt.Sprintf("server:\n  host: 127.0.0.1\n  port: %d\n  reverse_proxy:\n"+
			"    - {path: %s, host: 127.0.0.1, port: %d, health_check: {interval: 1s, unhealthy_threshold: 1, "+
			"healthy_threshold: 1}}\n", listen, path, port(backend))
	}
	c.apply(probed("/one", listen), "--message", "the first").must(t, 0)
	expectEvent("revision-applied", "revision 1", "by admin: the first")
	c.mustApply(probed("/two", listen))
	c.ctl("rollback").must(t, 0)
	expectEvent("revision-rolled-back", "revision 3", "rollback to revision 1")

	n2 := c.addNode("n2")
	c.start(n2)
	expectEvent("node-connected", "n2", "")
	c.converged()
	n2.kill()
	expectEvent("node-disconnected", "n2", "connection closed")
	c.start(n2)
	expectEvent("node-connected", "n2", "serving revision 3")
	n2.stop(t)
	expectEvent("node-left", "n2", "")

	closeBackend()
	expectEvent("backend-down", backend, "node n1: connection refused; route /one")

	// This node takes its port from the config, and the port is in use.
	taken, release := hold(t)
	defer release()
	n3 := c.addNode("n3")
	n3.listen = ""
	c.start(n3)
	expectEvent("node-connected", "n3", "")
	c.apply(probed("/three", port(taken))).expect(t, 1)
	expectEvent("node-refused", "n3", "server.port")
	expectEvent("revision-refused", "revision 4", "node n3 refuses it")

	all := events(t, follow.stdout.String())
	for i, e := range all {
		if at, err := time.Parse(time.RFC3339, e.Time); e.Sequence != uint64(i+1) || err != nil || time.Since(at) > time.Hour {
			t.Errorf("event %d is %+v", i, e)
		}
	}
	follow.stop(t)
	c.ctl("events").expect(t, 0, "TIME", "KIND", "SUBJECT", "MESSAGE", "revision-applied", "by admin: the first")
	if got := events(t, c.ctl("events", "--limit", "2", "-o", "json").expect(t, 0).stdout); len(got) != 2 || got[1].Sequence < 10 {
		t.Errorf("the last two are %+v", got)
	}
}

// lossyProxy forwards TCP connections to one address. It can drop them silently, like a load balancer or NAT.
type lossyProxy struct {
	address string
	mu      sync.Mutex // guards lost
	lost    *atomic.Bool
}

func newLossyProxy(t *testing.T, target string) *lossyProxy {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	b := &lossyProxy{address: l.Addr().String(), lost: &atomic.Bool{}}
	copyUnlessLost := func(to, from net.Conn, lost *atomic.Bool) {
		defer to.Close()
		buffer := make([]byte, 64<<10)
		for {
			n, err := from.Read(buffer)
			if err != nil {
				return
			}
			if lost.Load() {
				continue
			}
			if _, err := to.Write(buffer[:n]); err != nil {
				return
			}
		}
	}
	go func() {
		for {
			client, err := l.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("tcp", target)
			if err != nil {
				client.Close()
				continue
			}
			b.mu.Lock()
			lost := b.lost
			b.mu.Unlock()
			go copyUnlessLost(server, client, lost)
			go copyUnlessLost(client, server, lost)
		}
	}()
	return b
}

// loseConnections blackholes all existing connections. New connections are unaffected.
func (b *lossyProxy) loseConnections() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lost.Store(true)
	b.lost = &atomic.Bool{}
}

func TestEventsContinueAfterASilentlyLostConnection(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	b := newLossyProxy(t, c.control.listen)
	context, err := os.ReadFile(c.admin())
	if err != nil {
		t.Fatal(err)
	}
	// pyservectl must not learn the control node's direct address from its context.
	file := c.write("balanced.yaml", strings.ReplaceAll(string(context), c.control.listen, b.address))
	follow := launch(t, command{
		name: "events -f", program: programs.pyservectl, args: []string{"--context", file, "events", "-f", "-o", "json"}, dir: c.dir,
	})
	watch := launch(t, command{
		name: "status -w", program: programs.pyservectl, args: []string{"--context", file, "status", "-w", "-o", "json"}, dir: c.dir,
	})
	shows := func(p *process, text string) {
		t.Helper()
		eventually(t, p.name+" shows "+text, func() string {
			if strings.Contains(p.stdout.String(), text) {
				return ""
			}
			return "got: " + p.stdout.String() + p.stderr.String()
		})
	}
	shows(follow, "node-connected")
	shows(watch, `"n1"`)
	b.loseConnections()
	c.node("n1").stop(t)
	shows(follow, "node-left")
	shows(watch, `"left"`)
	for i, e := range events(t, follow.stdout.String()) {
		if e.Sequence != uint64(i+1) {
			t.Errorf("event %d is %+v", i+1, e)
		}
	}
	c.control.stop(t)
	c.restartControl()
	shows(follow, `"missed"`)
	for _, p := range []*process{follow, watch} {
		if p.hasEnded() {
			t.Errorf("%s has ended: %s", p.name, p.stderr.String())
		}
	}
}
