package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/control/store"
)

// laterVersion builds a binary that revokes tokens with a command unknown to all earlier versions.
func laterVersion(t *testing.T) (pyserve string) {
	t.Helper()
	const file = "../control/store/versions.go"
	source, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	text := string(source)
	next := store.CommandVersion + 1
	for _, change := range [][2]string{
		{fmt.Sprintf("const CommandVersion = %d\n", store.CommandVersion), fmt.Sprintf("const CommandVersion = %d\n", next)},
		{`"remove_token":    3,`, fmt.Sprintf(`"remove_token":    %d,`, next)},
	} {
		if !strings.Contains(text, change[0]) {
			t.Fatalf("%s does not contain %q: adapt this test", file, change[0])
		}
		text = strings.Replace(text, change[0], change[1], 1)
	}
	dir := t.TempDir()
	original, err := filepath.Abs(file)
	if err != nil {
		t.Fatal(err)
	}
	changed, overlay, program := filepath.Join(dir, "versions.go"), filepath.Join(dir, "overlay.json"), filepath.Join(dir, "pyserve")
	replace, err := json.Marshal(map[string]map[string]string{"Replace": {original: changed}})
	if err != nil {
		t.Fatal(err)
	}
	for path, data := range map[string][]byte{changed: []byte(text), overlay: replace} {
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	build := exec.Command("go", "build", "-ldflags=-s", "-overlay", overlay, "-o", program, "./cmd/pyserve")
	build.Dir = ".."
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build a later version: %v\n%s", err, out)
	}
	return program
}

// replaceControl kills a control node and starts another binary on its data directory.
func (c *cluster) replaceControl(d *daemon, program string) {
	c.t.Helper()
	d.kill()
	d.program = program
	c.start(d)
	if !c.up(d) {
		c.t.Fatalf("%s did not start:\n%s", d.name, tail(d.stderr.String()))
	}
}

// TestControlsOfThreeVersions upgrades three control nodes from a release, leader first, then upgrades them
// to a future version and downgrades again. It always kills them rather than stopping them.
func TestControlsOfThreeVersions(t *testing.T) {
	t.Parallel()
	old, later := released(t, "0.1.0"), laterVersion(t)
	c := &cluster{t: t, dir: t.TempDir(), version: binaries{pyserve: old.pyserve}}
	c.begin()
	controls := []*daemon{c.control, c.addControlOf("c2", c.control, old.pyserve), c.addControlOf("c3", c.control, old.pyserve)}
	c.start(c.addNode("n1"))
	c.connected("n1")
	b := newBackend(t, "b")
	c.mustApply(route("/first", b.port))

	operate := func() (token string) {
		t.Helper()
		c.controlsShow("c2", "c3", "control")
		c.mustApply(route(fmt.Sprintf("/r%d", c.applied), b.port))
		c.converged()
		c.ctl("rollback").must(t, 0)
		c.converged()
		c.ctl("audit", "--limit", "1").must(t, 0)
		return strings.Split(c.ctl("token", "create").must(t, 0).stdout, ".")[1]
	}
	upgrade := func(program string, check func(token string, last bool)) {
		t.Helper()
		rest := slices.Clone(controls)
		for len(rest) > 0 {
			d := rest[0]
			if len(rest) == len(controls) {
				d = c.leads(controls...)
			}
			rest = slices.DeleteFunc(rest, func(other *daemon) bool { return other == d })
			c.replaceControl(d, program)
			check(operate(), len(rest) == 0)
		}
	}
	revokes := func(token string, _ bool) { c.ctl("token", "revoke", token).must(t, 0) }
	upgrade(programs.pyserve, func(token string, last bool) {
		revokes(token, last)
		if leader := c.leads(controls...); !last && leader.program == programs.pyserve && c.control.program == programs.pyserve {
			c.ctl("seal", "rotate").expect(t, 2, "too old to rotate keys")
		}
	})
	upgrade(later, func(token string, last bool) {
		if last {
			return
		}
		if c.leads(controls...).program == later {
			c.ctl("token", "revoke", token).expect(t, 2, "requires a newer version of pyserve on")
		}
		c.ctl("status").expect(t, 0, "require upgrading control")
	})
	upgrade(programs.pyserve, func(token string, last bool) { // no newer command was written
		if last {
			revokes(token, last)
		}
	})
	upgrade(later, func(string, bool) {})
	c.statusShows("the new cluster version", func(s status) bool { return s.ClusterVersion == store.CommandVersion+1 })

	// Once a newer command is written, an older control node cannot join, and one that restarts exits.
	c.ctl("token", "revoke", strings.Split(c.ctl("token", "create").must(t, 0).stdout, ".")[1]).must(t, 0)
	c4 := &daemon{
		name: "c4", kind: "control", dataDir: filepath.Join(c.dir, "c4"), program: old.pyserve,
		listen: local(freePort(t)), admin: local(freePort(t)), gossip: local(freePort(t)), raft: local(freePort(t)),
		flags: []string{"--join", c.control.listen, "--token-file", c.controlToken()},
	}
	c.start(c4)
	if code := c4.wait(t); code != 2 || !strings.Contains(c4.stderr.String(), "upgrade it to match the other control nodes") {
		t.Errorf("the released control that joins ends with %d:\n%s", code, tail(c4.stderr.String()))
	}
	for _, program := range []string{old.pyserve, programs.pyserve} {
		c3 := controls[2]
		c3.kill()
		c.leads(controls[:2]...)
		token := strings.Split(c.ctl("token", "create").must(t, 0).stdout, ".")[1]
		c.ctl("token", "revoke", token).must(t, 0)
		c3.program = program
		for range 2 {
			c.start(c3)
			if code := c3.wait(t); code != 2 || !strings.Contains(c3.stderr.String(), "written by a newer version") {
				t.Errorf("the earlier control ends with %d:\n%s", code, tail(c3.stderr.String()))
			}
		}
		c.mustApply(route(fmt.Sprintf("/r%d", c.applied), b.port))
		c.replaceControl(c3, later)
		operate()
	}
}
