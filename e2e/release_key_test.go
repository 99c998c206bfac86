package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestReleaseKeyRotation rotates the key under load, while one node is offline and leaders are killed. A node
// running an old release blocks the rotation while connected, and rejoins after it.
func TestReleaseKeyRotation(t *testing.T) {
	t.Parallel()
	old := released(t, "0.1.0")
	c := newFailoverCluster(t, "n1", "n2", "away")
	c1 := c.control
	controls := []*daemon{c1, c.addControl("c2", c1), c.addControl("c3", c1)}
	c.controlsShow("c2", "c3", "control")
	b := newBackend(t, "b")
	c.mustApply(route("/", b.port))
	n := c.addNode("old")
	n.program = old.pyserve
	c.start(n)
	c.connected("old")
	c.converged()
	c.ctl("release", "rotate", "--timeout", "4s").must(t, 1, "is being distributed", "waiting for these nodes", ": old")
	c.ctl("release", "rotate", "--cancel").must(t, 0, "revisions are signed with key")
	n.stop(t)
	c.node("away").stop(t)

	load := startLoad(t, []string{c.node("n1").listen, c.node("n2").listen}, "/", 1, 0)
	everywhere := []string{"--control", c1.listen + "," + controls[1].listen + "," + controls[2].listen}
	keyFile := func(d *daemon) string { return read(t, filepath.Join(d.dataDir, "identity", "release.key")) }
	used := []string{keyFile(c1)}
	for _, delay := range []time.Duration{0, 2 * time.Second} {
		rotated := make(chan result, 1)
		go func() { rotated <- c.ctl(append([]string{"release", "rotate", "--timeout", "5s"}, everywhere...)...) }()
		time.Sleep(delay) // time of the crash, deliberately unsynchronized
		name := c.leader(everywhere...)
		leader := controls[slices.IndexFunc(controls, func(d *daemon) bool { return d.name == name })]
		leader.kill()
		<-rotated // regardless of the result, the rotation has either started or changed nothing
		c.start(leader)
		c.controlsShow("c2", "c3", "control")
		eventually(t, "the rotation is complete", func() string {
			return c.ctl(append([]string{"release", "rotate"}, everywhere...)...).
				problem(0, []string{"revisions are signed with key", "away"})
		})
		key := keyFile(c1)
		for _, d := range controls {
			if got := keyFile(d); got != key || slices.Contains(used, got) || strings.Count(got, "BEGIN") != 1 {
				t.Errorf("killed after %s: %s has another key, or an old one", delay, d.name)
			}
		}
		used = append(used, key)
	}
	load.stop()
	load.finish(t)

	// Both recover without a new revision.
	c.start(c.node("away"))
	c.start(n)
	c.connected("away")
	c.connected("old")
	c.converged()
	c.mustApply(route("/new", b.port))
	c.converged()

	// Without a control node, every node starts from its stored bundle.
	for _, d := range controls {
		d.stop(t)
	}
	for _, d := range c.nodes {
		d.stop(t)
		c.start(d)
		c.ready(d)
	}
	for _, d := range controls {
		c.start(d)
	}
	for _, d := range controls {
		if !c.up(d) {
			t.Fatalf("%s did not start", d.name)
		}
	}
	c.controlsShow("c2", "c3", "control")
	c.converged()
}

// TestCommandsAfterATheft runs the commands in docs/guides/rotate-keys.md in order. Afterwards nothing stolen from a
// control node is still in use.
func TestCommandsAfterATheft(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	c1 := c.control
	c.addControl("c2", c1) // so that two are left without c3
	c3 := c.addControl("c3", c1)
	c.controlsShow("c2", "c3", "control")
	document := route("/", newBackend(t, "b").port)
	c.mustApply(document)
	c.write("config.yaml", document)
	c3.stop(t)
	stolen := filepath.Join(c.dir, "stolen")
	if err := os.CopyFS(stolen, os.DirFS(c3.dataDir)); err != nil {
		t.Fatal(err)
	}

	_, text, _ := strings.Cut(read(t, "../docs/guides/rotate-keys.md"), "## After a compromise\n")
	_, text, _ = strings.Cut(text, "```sh\n")
	text, _, _ = strings.Cut(text, "```")
	var ran []string
	var tokens []string
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		args := strings.Fields(line)
		if len(args) < 2 || args[0] != "pyservectl" {
			t.Fatalf("%q is no command", line)
		}
		ran = append(ran, args[1:]...)
		if slices.Equal(args[1:], []string{"token", "revoke", "ID"}) {
			for _, id := range tokens {
				c.ctl("token", "revoke", id).must(t, 0)
			}
			continue
		}
		if slices.Equal(args[1:], []string{"get", "tokens"}) {
			tokens = strings.Fields(c.ctl("get", "tokens", "-o", "name").must(t, 0).stdout)
			if len(tokens) == 0 {
				t.Fatal("there are no tokens")
			}
		}
		if slices.Contains(args, "local-ca") { // the guide says to skip it
			c.ctl(args[1:]...).must(t, 1, "the cluster has no local CA")
			continue
		}
		c.ctl(args[1:]...).must(t, 0)
	}
	for _, command := range []string{"ca", "token", "gossip", "signing", "storage"} {
		if !slices.Contains(ran, command) {
			t.Errorf("the page has no command %s", command)
		}
	}
	for _, name := range []string{"ca.key", "gossip.key", "release.key", "seal.key"} {
		if read(t, filepath.Join(stolen, "identity", name)) == read(t, filepath.Join(c1.dataDir, "identity", name)) {
			t.Errorf("the stolen %s is still in use", name)
		}
	}
	thief := command{
		name: "thief", program: programs.pyservectl, dir: c.dir,
		args: []string{"--context", filepath.Join(stolen, "admin.yaml"), "--control", c1.listen, "status"},
	}
	runToEnd(t, thief, "").expect(t, 2)
	c.converged()
}
