package e2e

import (
	"strings"
	"syscall"
	"testing"
)

// TestKubectlStyleCommands checks the command forms that kubectl users expect.
func TestKubectlStyleCommands(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	const first = "server:\n  reverse_proxy: [{path: /a, respond: {body: a}}]\n"
	file := c.write("first.yaml", first)
	c.ctl("validate", "-f", file).expect(t, 0, "is valid: 1 route")
	c.ctl("apply", "-f", file, "--message", "first one").expect(t, 0, "applied: revision 1")
	c.ctlReading(first, "apply", "--filename", "-").expect(t, 0, "unchanged: revision 1")
	c.ctl("diff", "-f", file).expect(t, 0, "no difference")
	c.ctl("apply", file, "-f", file).expect(t, 2, "not both")
	c.ctl("apply").expect(t, 2, "no config file given")

	for _, args := range [][]string{{"get", "node"}, {"get", "nodes"}, {"get", "node", "n1", "n2"}} {
		if r := c.ctl(append(args, "-o", "name")...).expect(t, 0); r.stdout != "n1\nn2\n" {
			t.Errorf("%v prints %q", args, r.stdout)
		}
	}
	c.ctl("get", "node", "n2", "-o", "json").expect(t, 0, `"name": "n2"`)
	c.ctl("get", "node", "n3").expect(t, 1, `node "n3" not found`)
	c.ctl("get", "route", "/a").expect(t, 0, "/a")
	c.ctl("get", "control").expect(t, 0, "leader")
	if version := c.ctl("--version").expect(t, 0, "pyservectl ").stdout; version != c.ctl("version").stdout {
		t.Errorf("--version prints %q", version)
	}

	// Shell completion.
	c.ctl("__complete", "drain", "").expect(t, 0, "n1\nn2\n")
	c.ctl("__complete", "rollback", "").expect(t, 0, "1\tfirst one\n")
	c.ctl("__complete", "get", "config", "--revision", "").expect(t, 0, "1\tfirst one\n")

	viewer := c.write("viewer.yaml", c.ctl("context", "create", "victor", "--role", "viewer").must(t, 0).stdout)
	c.ctl("diff", file, "--context", viewer).expect(t, 0, "no difference")
	c.ctl("apply", file, "--context", viewer).expect(t, 2, "editor")
}

func TestGetWatch(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	c.mustApply("server:\n  reverse_proxy: [{path: /a, respond: {body: a}}]\n")
	follow := launch(t, command{
		name: "get -w", program: programs.pyservectl,
		args: []string{"--context", c.admin(), "get", "routes", "-w", "-o", "name"}, dir: c.dir,
	})
	shows := func(want string) {
		t.Helper()
		eventually(t, "get routes -w prints "+want, func() string {
			if out := follow.stdout.String(); strings.TrimSpace(out) != want {
				return "got: " + out
			}
			return ""
		})
	}
	shows("/a")
	c.mustApply("server:\n  reverse_proxy: [{path: /b, respond: {body: b}}]\n")
	shows("/a\n\n/b")
	follow.signal(t, syscall.SIGINT)
	if code := follow.wait(t); code != 0 {
		t.Errorf("after an interrupt the exit code is %d: %s", code, follow.stderr.String())
	}
}
