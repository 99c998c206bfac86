package e2e

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestNodeWithoutItsDiskEnrollsAgain checks that a node can re-enroll under its old name once an operator has
// run the command suggested by the rejection, and that the old key is then rejected.
func TestNodeWithoutItsDiskEnrollsAgain(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	b := newBackend(t, "b")
	c.mustApply(route("/", b.port))
	n := c.node("n1")
	n.kill()
	old := n.dataDir + "-old"
	if err := os.Rename(n.dataDir, old); err != nil {
		t.Fatal(err)
	}
	c.start(n)
	n.logs(t, "run pyservectl node revoke n1 and restart the node")
	if code := n.wait(t); code != 2 {
		t.Errorf("exit code %d of the refused node", code)
	}
	c.ctl("node", "revoke", "n1").must(t, 0, "revoked")
	c.start(n)
	c.ready(n)
	c.converged()
	n.stop(t)

	n.dataDir = old
	c.start(n)
	n.logs(t, "another machine has enrolled under this node name")
	// The node with the old key is rejected but still serves its bundle.
	c.ready(n)
	get(t, newClient(t, nil, false), "http://"+n.listen+"/x").received(t)
	if s := c.status(); s.row("n1").State != "left" {
		t.Errorf("%+v", s)
	}
}

// TestNodesJoinAfterAnApply checks that an apply succeeds without nodes, and that nodes that join later serve it.
func TestNodesJoinAfterAnApply(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.apply(route("/", newBackend(t, "b").port)).must(t, 0, "applied: revision 1", "no node is connected")
	c.ctl("status").expect(t, 1, "no node is available")
	for _, name := range []string{"n1", "n2"} {
		n := c.addNode(name)
		c.start(n)
		c.ready(n)
	}
	c.converged()
	for _, n := range c.nodes {
		get(t, newClient(t, nil, false), "http://"+n.listen+"/x").received(t)
	}
}

// TestNodeStartsBeforeControl checks that the node logs its attempts and enrolls as soon as the control node
// is up.
func TestNodeStartsBeforeControl(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.control.stop(t)
	n := c.addNode("n1")
	c.start(n)
	if !c.up(n) {
		t.Fatalf("the node gave up:\n%s", n.stderr.String())
	}
	n.logs(t, "cannot enroll yet; retrying")
	n.logs(t, "connection refused")
	if code := probe(n.admin, "/readyz"); code != http.StatusServiceUnavailable {
		t.Errorf("/readyz returns %d", code)
	}
	c.restartControl()
	c.connected("n1")
	c.mustApply(route("/", newBackend(t, "b").port))
	c.ready(n)
}

// TestRefusedEnrollments checks that the node's error includes the reason.
func TestRefusedEnrollments(t *testing.T) {
	t.Parallel()
	c, other := newCluster(t, "n1"), newCluster(t)
	good, err := os.ReadFile(c.joinToken())
	if err != nil {
		t.Fatal(err)
	}
	fields := strings.Split(strings.TrimSpace(string(good)), ".")
	// A well-formed token for this cluster with the wrong secret.
	forged := strings.Join([]string{fields[0], fields[1], strings.Repeat("A", len(fields[2])), fields[3]}, ".")

	for _, test := range []struct {
		name, tokenFile string
		env             []string
		want            []string
	}{
		{"no token", "", nil, []string{"has not joined a cluster", "--token-file"}},
		{"a file that does not exist", filepath.Join(c.dir, "nowhere"), nil, []string{"--token-file", "nowhere", "does not exist"}},
		{"an empty file", c.write("empty", ""), nil, []string{"--token-file", "contains no token"}},
		{"a file without a token", c.write("nonsense", "hello\n"), nil, []string{"invalid join token"}},
		{"a wrong token", c.write("forged", forged+"\n"), nil, []string{"refused to enroll", "does not belong to this cluster"}},
		{"half a token", c.write("half", string(good[:len(good)/2])), nil, []string{"token"}},
		{"the token of another cluster", other.joinToken(), nil, []string{"belongs to another cluster"}},
		{"a control token", c.controlToken(), nil, []string{"control token", "join-token"}},
		{"a wrong token in the environment", "", []string{"PYSERVE_JOIN_TOKEN=" + forged}, []string{"does not belong to this cluster"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			args := []string{"node", "--name", "n2", "--data-dir", filepath.Join(t.TempDir(), "n2"), "--control", c.control.listen,
				"--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--gossip", "127.0.0.1:0"}
			if test.tokenFile != "" {
				args = append(args, "--token-file", test.tokenFile)
			}
			r := pyserve(t, test.env, args...)
			r.expectOneLine(t, test.want...)
			if strings.Contains(r.stderr, fields[2]) || strings.Contains(r.stderr, forged) {
				t.Error("the error contains the token")
			}
		})
	}
	t.Run("a name in use", func(t *testing.T) {
		pyserve(t, nil, "node", "--name", "n1", "--data-dir", filepath.Join(t.TempDir(), "n1"), "--control", c.control.listen,
			"--token-file", c.joinToken(), "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--gossip", "127.0.0.1:0").
			expectOneLine(t, `"n1"`, "in use by a connected node")
	})
	t.Run("invalid names", func(t *testing.T) {
		for _, name := range []string{"", "../n1", "a b", strings.Repeat("x", 200)} {
			pyserve(t, nil, "node", "--name", name, "--data-dir", filepath.Join(t.TempDir(), "n"), "--control", c.control.listen,
				"--token-file", c.joinToken(), "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--gossip", "127.0.0.1:0").
				expectOneLine(t, "name")
		}
	})
	if s := c.status(); len(s.Nodes) != 1 || s.row("n1").State != "joining" {
		t.Errorf("after the refused enrolments the status is %+v", s)
	}
	// A context is valid for its own cluster only.
	runToEnd(t, command{name: "pyservectl", program: programs.pyservectl, args: []string{
		"--context", other.admin(), "--control", c.control.listen, "status",
	}}, "").expect(t, 2, "does not belong to the cluster")
}

// nodeArgs returns the command line of a node that is not in c.nodes.
func (c *cluster) nodeArgs(name, dir, tokenFile string) []string {
	return []string{"node", "--name", name, "--data-dir", dir, "--control", c.control.listen, "--token-file", tokenFile,
		"--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--gossip", "127.0.0.1:0"}
}

type tokenRow struct {
	Token   string `json:"token"`
	ID      string `json:"id"`
	Kind    string `json:"kind"`
	Uses    uint64 `json:"uses"`
	MaxUses uint64 `json:"max_uses"`
	Pattern string `json:"pattern"`
	Valid   bool   `json:"valid"`
}

// TestJoinTokens enrolls nodes with restricted tokens and checks each reason for rejection.
func TestJoinTokens(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	r := c.ctl("token", "create", "--ttl", "1h", "--uses", "1", "--node-pattern", "edge-*").must(t, 0)
	token := strings.TrimSpace(r.stdout)
	if strings.Count(r.stdout, "\n") != 1 || len(strings.Split(token, ".")) != 4 ||
		!strings.Contains(r.stderr, "edge-*") || strings.Contains(r.stderr, token) {
		t.Errorf("token create printed %q and %q", r.stdout, r.stderr)
	}
	file := c.write("edge-token", r.stdout)
	refused := func(name, tokenFile string, want ...string) {
		t.Helper()
		pyserve(t, nil, c.nodeArgs(name, filepath.Join(t.TempDir(), name), tokenFile)...).expectOneLine(t, want...)
	}
	refused("web-1", file, "refused to enroll", "edge-*", "web-1")
	n := launch(t, command{
		name: "edge-1", program: programs.pyserve, args: c.nodeArgs("edge-1", filepath.Join(t.TempDir(), "edge-1"), file),
	})
	c.connected("edge-1")
	refused("edge-2", file, "refused to enroll", "no uses left")

	var made tokenRow
	r = c.ctl("token", "create", "--ttl", "1s", "-o", "json").must(t, 0)
	if err := json.Unmarshal([]byte(r.stdout), &made); err != nil || made.Token == "" || made.Kind != "join" {
		t.Fatalf("%v: %s", err, r.stdout)
	}
	short := c.write("short-token", made.Token)
	eventually(t, "the token expires", func() string {
		if list := c.ctl("token", "list").must(t, 0); strings.Contains(list.stdout, "expired") {
			return ""
		}
		return "still valid"
	})
	refused("edge-2", short, "refused to enroll", "expired")

	list := c.ctl("token", "list").must(t, 0, "ID", "KIND", "CREATED", "EXPIRES", "USES", "PATTERN", "1/1", "edge-*", "never", "control")
	for _, secret := range []string{strings.Split(token, ".")[2], strings.Split(made.Token, ".")[2]} {
		if strings.Contains(list.stdout+c.ctl("token", "list", "-o", "json").stdout, secret) {
			t.Error("token list prints a secret")
		}
	}
	data, err := os.ReadFile(c.joinToken())
	if err != nil {
		t.Fatal(err)
	}
	id := strings.Split(string(data), ".")[1]
	c.ctl("token", "revoke", id).must(t, 0, "token "+id+" revoked", "join-token", "next start")
	refused("edge-2", c.joinToken(), "refused to enroll", "revoked")
	c.ctl("token", "revoke", id).expect(t, 2, "no such token")
	c.control.stop(t)
	c.restartControl()
	second := launch(t, command{
		name: "edge-2", program: programs.pyserve, args: c.nodeArgs("edge-2", filepath.Join(t.TempDir(), "edge-2"), c.joinToken()),
	})
	c.connected("edge-2")
	n.stop(t)
	second.stop(t)
}

// TestRevokedNode checks that a revoked node is disconnected immediately, keeps serving, and can re-enroll.
func TestRevokedNode(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	c.mustApply(route("/", newBackend(t, "b").port))
	n2 := c.node("n2")
	c.ctl("node", "revoke", "n2").must(t, 0, "node n2 revoked", "and disconnected")
	if s := c.status(); !s.Converged || len(s.Nodes) != 1 {
		t.Errorf("the status is %+v", s)
	}
	n2.logs(t, "node registration was revoked")
	get(t, newClient(t, nil, false), "http://"+n2.listen+"/x").received(t)
	c.ctl("node", "revoke", "n2").expect(t, 2, "node is not registered")
	n2.stop(t)
	if err := os.Remove(filepath.Join(n2.dataDir, "identity.json")); err != nil {
		t.Fatal(err)
	}
	c.start(n2)
	c.connected("n2")
	c.converged()

	// Revoking a dead node removes it from the status.
	n2.kill()
	c.statusShows("n2 gone", func(s status) bool { return s.row("n2").State == "disconnected" && !s.Converged })
	c.ctl("node", "revoke", "n2").must(t, 0, "node n2 revoked")
	c.converged()
}
