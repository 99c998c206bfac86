package e2e

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"testing"
)

// TestApplyIsRefusedIfANodeRefuses applies a config whose port is in use. One node takes its port from the
// config.
func TestApplyIsRefusedIfANodeRefuses(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	n2 := c.addNode("n2")
	n2.listen = "" // use the config's port
	c.start(n2)
	c.connected("n2")
	b := newBackend(t, "b")
	client := newClient(t, nil, false)
	document := func(port int, path string) string {
		return fmt.Sprintf("server:\n  host: 127.0.0.1\n  port: %d\n  reverse_proxy:\n    - {path: %s, host: 127.0.0.1, port: %d}\n",
			port, path, b.port)
	}
	port := freePort(t)
	c.mustApply(document(port, "/old"))

	taken, release := hold(t)
	var takenPort int
	fmt.Sscanf(taken, "127.0.0.1:%d", &takenPort)
	out := decode(t, c.apply(document(takenPort, "/new"), "-o", "json").expect(t, 1))
	if out["outcome"] != "refused" || !strings.Contains(fmt.Sprint(out["reason"]), "n2") || out["revision"] != 1.0 {
		t.Errorf("apply -o json: %v", out)
	}
	r := c.apply(document(takenPort, "/new")).expect(t, 1, "node n2: refused", "server.port",
		taken, "address already in use", "refused, nothing was changed", "revision 1")
	if strings.Contains(r.stdout, "n1: serving") {
		t.Errorf("n1 serves the refused revision:\n%s", r.stdout)
	}
	s := c.status()
	if s.Revision != 1 || s.row("n1").Revision != 1 || s.row("n2").Revision != 1 || !s.Converged {
		t.Errorf("the status after a refused apply is %+v", s)
	}
	if note := s.row("n2").Note; !strings.Contains(note, "refused revision 2") || !strings.Contains(note, "address already in use") {
		t.Errorf("the note on n2 is %q", note)
	}
	for _, address := range []string{c.nodes[0].listen, local(port)} {
		get(t, client, "http://"+address+"/old/x").received(t)
		if r := get(t, client, "http://"+address+"/new/x"); r.status != http.StatusNotFound {
			t.Errorf("%s serves a route of the refused revision: %d", address, r.status)
		}
	}

	release()
	c.apply(document(takenPort, "/new")).must(t, 0, "applied: revision 2")
	get(t, client, "http://"+taken+"/new/x").received(t)
	s = c.status()
	if s.row("n2").Listen != taken || s.row("n2").Note != "" {
		t.Errorf("n2 after the change of its port: %+v", s.row("n2"))
	}
	eventually(t, "n2 closes its old port", func() string {
		if !isFree(port) {
			return "still open"
		}
		return ""
	})
}

// TestApplySkipsANode checks that a node whose port is in use blocks an apply until --skip excludes it.
func TestApplySkipsANode(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	n2 := c.addNode("n2")
	n2.listen = "" // use the config's port
	c.start(n2)
	c.connected("n2")
	document := fmt.Sprintf("server:\n  host: 127.0.0.1\n  port: %d\n  reverse_proxy: [{path: /, respond: {body: ok}}]\n",
		taken.Addr().(*net.TCPAddr).Port)
	file := c.write("config.yaml", document)
	c.ctl("apply", file).expect(t, 1, "node n2 refuses it", "--skip n2")
	c.ctl("apply", file, "--skip", "n9").expect(t, 1, `cannot skip unknown node "n9"`)
	c.ctl("apply", file, "--skip", "n2").expect(t, 0, "node n2: skipped", "served by 1 node, but not by n2")
	if code := probe(n2.admin, "/readyz"); code == http.StatusOK {
		t.Error("n2 is ready without a configuration")
	}
	c.ctl("status").expect(t, 1, "n2")

	// Disconnected nodes do not block an apply, even if no node is connected.
	for _, n := range c.nodes {
		n.kill()
	}
	c.statusShows("no node connected", func(s status) bool {
		return s.row("n1").State == "disconnected" && s.row("n2").State == "disconnected"
	})
	c.write("config.yaml", strings.Replace(document, "ok", "new", 1))
	c.ctl("apply", file).expect(t, 0, "no node is connected", "n1", "n2")
}

// TestApplyNamesANodeThatHangs suspends a node. Its stream stays open, but the node does not respond.
func TestApplyNamesANodeThatHangs(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	b := newBackend(t, "b")
	c.mustApply(route("/one", b.port))
	c.node("n2").signal(t, syscall.SIGSTOP)
	c.apply(route("/two", b.port), "--timeout", "2s").expect(t, 1, "node n2", "timed out preparing", "nothing was changed", "revision 1")
	client := newClient(t, nil, false)
	get(t, client, "http://"+c.node("n1").listen+"/one/x").received(t)
	c.node("n2").signal(t, syscall.SIGCONT)
	c.converged()
	c.apply(route("/two", b.port)).must(t, 0, "served by 2 nodes")
	get(t, client, "http://"+c.node("n2").listen+"/two/x").received(t)
}

// TestConcurrentApplies checks that the control node serializes applies and that all nodes serve the last
// one.
func TestConcurrentApplies(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	b := newBackend(t, "b")
	const many = 6
	results := make([]result, many)
	var running sync.WaitGroup
	for i := range many {
		file := c.write(fmt.Sprintf("at-once-%d.yaml", i), route(fmt.Sprintf("/r%d", i), b.port))
		running.Go(func() { results[i] = c.ctl("apply", "-o", "json", file) })
	}
	running.Wait()
	applied := uint64(0)
	for _, r := range results {
		r.expect(t, 0)
		if decode(t, r)["outcome"] == "applied" {
			applied++
		}
	}
	s := c.status()
	if s.Revision != applied || applied != many || !s.Converged {
		t.Errorf("%d of %d were applied, and the status is %+v", applied, many, s)
	}
}

// TestLargeConfig applies a config that spans several messages, then adds one route.
func TestLargeConfig(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	b := newBackend(t, "b")
	const routes = 10_000
	var document strings.Builder
	document.WriteString("server:\n  reverse_proxy:\n")
	for i := range routes {
		fmt.Fprintf(&document, "    - {path: /shop-%05d/with-a-long-name-to-fill-space, host: 127.0.0.1, port: %d}\n", i, b.port)
	}
	c.apply(document.String(), "-o", "json").must(t, 0, `"applied"`)
	client := newClient(t, nil, false)
	check := func(path string) {
		t.Helper()
		for _, n := range c.nodes {
			get(t, client, "http://"+n.listen+path).received(t)
		}
	}
	check("/shop-00000/with-a-long-name-to-fill-space/x")
	check(fmt.Sprintf("/shop-%05d/with-a-long-name-to-fill-space/x", routes-1))
	var list struct {
		Routes []struct {
			Path string `json:"path"`
		} `json:"routes"`
	}
	if err := json.Unmarshal([]byte(c.ctl("get", "routes", "-o", "json").must(t, 0).stdout), &list); err != nil ||
		len(list.Routes) != routes {
		t.Errorf("get routes returns %d routes: %v", len(list.Routes), err)
	}
	if rows := c.backends(); len(rows) != routes {
		t.Errorf("get backends returns %d rows", len(rows))
	}
	if r := c.ctl("get", "config").expect(t, 0); r.stdout != document.String() {
		t.Errorf("get config returns %d bytes, want %d", len(r.stdout), document.Len())
	}
	r := c.apply(document.String()+fmt.Sprintf("    - {path: /one-more, host: 127.0.0.1, port: %d}\n", b.port)).
		must(t, 0, "+ route /one-more created")
	if lines := strings.Count(r.stdout, "\n"); lines > 10 {
		t.Errorf("apply prints %d lines for one additional route", lines)
	}
	check("/one-more/x")
	// The node also loads the large bundle from disk.
	n1 := c.node("n1")
	n1.kill()
	c.start(n1)
	c.ready(n1)
	check("/one-more/x")
}
