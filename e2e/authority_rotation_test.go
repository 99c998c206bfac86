package e2e

import (
	"path/filepath"
	"strings"
	"testing"
)

// TestCARotation rotates the CA under load. Nodes, contexts and tokens of the old CA work until the
// rotation finishes.
func TestCARotation(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	c.mustApply(route("/", newBackend(t, "b").port))
	l := startLoad(t, []string{c.node("n2").listen}, "/x", 2, 0)
	old := c.write("old-admin.yaml", read(t, c.admin()))
	oldToken := c.write("old-token", read(t, c.joinToken()))
	c.ctl("ca", "status").must(t, 0, "issues certificates")
	c.ctl("ca", "rotate", "--finish").expect(t, 2, "no rotation is in progress")
	c.ctl("ca", "rotate").must(t, 0, "is still trusted", "keys rotate ca --finish")
	with := func(context string, args ...string) result {
		t.Helper()
		return runToEnd(t, command{
			name: "pyservectl", program: programs.pyservectl, args: append([]string{"--context", context}, args...), dir: c.dir,
		}, "")
	}
	with(old, "status").expect(t, 0)
	with(old, "ca", "rotate", "--finish").expect(t, 2, "your context was issued by the old CA", "admin.yaml")
	third := launch(t, command{name: "n3", program: programs.pyserve, args: c.nodeArgs("n3", filepath.Join(t.TempDir(), "n3"), oldToken)})
	c.connected("n3")
	c.control.stop(t) // the rotation must survive a restart
	c.restartControl()
	c.converged()
	eventually(t, "every node has renewed its certificate, and the rotation is finished", func() string {
		return c.ctl("ca", "rotate", "--finish").problem(0, []string{"issues certificates"})
	})
	c.ctl("events").must(t, 0, "key-rotated", "ca.key")
	with(old, "status").expect(t, 2, "does not belong to the cluster")
	c.mustApply(route("/", newBackend(t, "b2").port))
	c.control.stop(t)
	c.restartControl()
	c.node("n1").stop(t)
	c.start(c.node("n1"))
	c.converged()
	pyserve(t, nil, c.nodeArgs("n4", filepath.Join(t.TempDir(), "n4"), oldToken)...).
		expectOneLine(t, "its CA was replaced after the token was created")
	fourth := launch(t,
		command{name: "n4", program: programs.pyserve, args: c.nodeArgs("n4", filepath.Join(t.TempDir(), "n4"), c.joinToken())})
	c.connected("n4")
	l.finish(t)
	third.stop(t)
	fourth.stop(t)
}

// TestIdentityWithThreeControls checks across control nodes that a single-use token enrolls only one node, a
// revoked node is disconnected, the audit trail is shared, and a CA rotation reaches every control node.
func TestIdentityWithThreeControls(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c1 := c.control
	c2, c3 := c.addControl("c2", c1), c.addControl("c3", c1)
	c.controlsShow("c2", "c3", "control")
	at := func(d *daemon, args ...string) result {
		t.Helper()
		return c.ctl(append([]string{"--control", d.listen}, args...)...)
	}
	token := c.write("one-token", at(c2, "token", "create", "--uses", "1").must(t, 0).stdout)
	args := func(name string, control *daemon, tokenFile string) []string {
		return []string{"node", "--name", name, "--data-dir", filepath.Join(c.dir, name),
			"--control", control.listen, "--token-file", tokenFile,
			"--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--gossip", "127.0.0.1:0"}
	}
	n1 := launch(t, command{name: "n1", program: programs.pyserve, args: args("n1", c3, token)})
	c.connected("n1")
	pyserve(t, nil, args("n2", c2, token)...).expectOneLine(t, "refused to enroll", "no uses left")
	n2 := launch(t, command{name: "n2", program: programs.pyserve, args: args("n2", c2, c.joinToken())})
	c.connected("n2")

	oldToken := c.write("old-token", read(t, c.joinToken()))
	at(c2, "ca", "rotate").must(t, 0, "is still trusted")
	c3.stop(t)
	eventually(t, "the rotation waits for c3", func() string {
		r := c.ctl("ca", "rotate", "--finish")
		if r.code == 2 && strings.Contains(r.stderr, "c3") {
			return ""
		}
		if r.code == 0 {
			t.Fatal("the rotation was finished while a control was down")
		}
		return "got: " + r.stderr
	})
	c.start(c3)
	c.controlsShow("c2", "c3", "control")
	c.connected("n1")
	eventually(t, "the rotation is finished", func() string {
		if r := c.ctl("ca", "rotate", "--finish"); r.code != 0 {
			return "got: " + r.stderr
		}
		return ""
	})
	for _, d := range []*daemon{c1, c2, c3} {
		d.stop(t)
		c.start(d)
		c.controlsShow("c2", "c3", "control")
		at(d, "ca", "status").must(t, 0, "issues certificates")
	}
	c4 := c.addControl("c4", c2)
	c.controlsShow("c2", "c3", "c4", "control")
	pyserve(t, nil, args("n3", c2, oldToken)...).expectOneLine(t, "its CA was replaced after the token was created")
	c.connected("n1")
	c.connected("n2")
	at(c4, "node", "revoke", "n1").must(t, 0, "node n1 revoked")
	n1.logs(t, "node registration was revoked")
	for _, d := range []*daemon{c1, c2, c3, c4} {
		r := at(d, "audit").must(t, 0, "RotateAuthority", "FinishRotation", "RevokeNode", "Enroll", "is intact")
		if strings.Contains(r.stdout, "control (control)  RevokeNode") {
			t.Errorf("the trail names a control instead of the user:\n%s", r.stdout)
		}
	}
	n1.stop(t)
	n2.stop(t)
}
