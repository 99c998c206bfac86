package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// TestRoles runs commands with a context for each role.
func TestRoles(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	document := c.write("config.yaml", route("/", newBackend(t, "b").port))
	contexts := map[string]string{}
	for _, role := range []string{"viewer", "editor", "operator", "admin"} {
		r := c.ctl("context", "create", "p-"+role, "--role", role, "--ttl", "1h").must(t, 0, "role "+role)
		contexts[role] = c.write(role+".yaml", r.stdout)
	}
	for _, test := range []struct {
		role string // the lowest role that may run the command
		args []string
		ok   []int
	}{
		{"viewer", []string{"status"}, []int{0, 1}},
		{"viewer", []string{"get", "nodes"}, []int{0}},
		{"viewer", []string{"history"}, []int{0}},
		{"viewer", []string{"diff", document}, []int{0, 1}},
		{"editor", []string{"apply", document}, []int{0}},
		{"admin", []string{"token", "list"}, []int{0}},
		{"admin", []string{"token", "create"}, []int{0}},
		{"admin", []string{"context", "create", "x", "--role", "admin"}, []int{0}},
	} {
		allowed := false
		for _, role := range []string{"viewer", "editor", "operator", "admin"} {
			allowed = allowed || role == test.role
			r := runToEnd(t, command{
				name: "pyservectl", program: programs.pyservectl,
				args: append([]string{"--context", contexts[role]}, test.args...), dir: c.dir,
			}, "")
			if allowed {
				if !slices.Contains(test.ok, r.code) {
					t.Errorf("%s %v: %d\n%s", role, test.args, r.code, r.stderr)
				}
				continue
			}
			r.expect(t, 2, "has the role "+role, "needs the role "+test.role, "pyservectl context create")
		}
	}
	c.ctl("context", "create", "x", "--role", "king").expect(t, 2, "viewer, planner, editor, operator, admin")
	// Redirecting a context to a file restricts the file's permissions to its owner.
	path := filepath.Join(c.dir, "loose.yaml")
	shell := fmt.Sprintf("umask 022; %s --context %s context create y --role viewer > %s", programs.pyservectl, c.admin(), path)
	runToEnd(t, command{name: "sh", program: "/bin/sh", args: []string{"-c", shell}, dir: c.dir}, "").must(t, 0)
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v", info.Mode(), err)
	}
}

// TestRevokedContext checks that a revoked context is rejected, even after a restart, and that a new context
// with the same name is accepted.
func TestRevokedContext(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	create := func(file string) (path string) {
		return c.write(file, c.ctl("context", "create", "alice", "--role", "viewer").must(t, 0, "context for alice").stdout)
	}
	with := func(context string) result {
		return runToEnd(t, command{
			name: "pyservectl", program: programs.pyservectl, args: []string{"--context", context, "get", "nodes"}, dir: c.dir,
		}, "")
	}
	first := create("alice.yaml")
	with(first).must(t, 0)
	c.ctl("context", "revoke", "alice").must(t, 0, "context alice revoked")
	with(first).expect(t, 2, "alice: context was revoked")
	second := create("alice-2.yaml")
	c.control.kill()
	c.restartControl()
	with(first).expect(t, 2, "alice: context was revoked")
	with(second).must(t, 0)
	var list struct {
		Contexts []struct {
			Name    string
			Revoked bool
		}
	}
	r := c.ctl("context", "list", "-o", "json").must(t, 0)
	if err := json.Unmarshal([]byte(r.stdout), &list); err != nil {
		t.Fatalf("%v\n%s", err, r.stdout)
	}
	var states []bool
	for _, one := range list.Contexts {
		if one.Name == "alice" {
			states = append(states, one.Revoked)
		}
	}
	if !slices.Equal(states, []bool{true, false}) {
		t.Errorf("alice's contexts are revoked: %v\n%s", states, r.stdout)
	}
	c.ctl("context", "revoke", "alicia").expect(t, 0, `no record of a context named "alicia"`)
}

// TestCopiedContextWorksWithoutItsControl copies admin.yaml while there is only one control node. The copy
// must still work after two more have joined and the first has failed.
func TestCopiedContextWorksWithoutItsControl(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	data, err := os.ReadFile(c.admin())
	if err != nil {
		t.Fatal(err)
	}
	laptop := c.write("laptop.yaml", string(data))
	c2 := c.addControl("c2", c.control)
	c.addControl("c3", c2)
	c.controlsShow("c2", "c3", "control")
	c.ctl("get", "controls", "--context", laptop).must(t, 0, "c3")
	c.control.kill()
	eventually(t, "the copied context reaches a leader", func() string {
		if r := c.ctl("get", "controls", "--context", laptop); r.code != 0 {
			return "got: " + r.stderr
		}
		return ""
	})
	if info, err := os.Stat(laptop); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the context's mode: %v, %v", info.Mode(), err)
	}
}

func TestWhoami(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.ctl("cluster", "rename", "production").must(t, 0)
	c.ctl("team", "create", "shop", "--hosts", "shop.test").must(t, 0)
	alice := c.write("alice.yaml", c.ctl("context", "create", "alice", "--role", "viewer", "--team", "shop").must(t, 0).stdout)
	c.ctl("whoami").expect(t, 0, "admin", "production", c.admin())
	c.ctl("whoami", "--context", alice, "-o", "json").
		expect(t, 0, `"name": "alice"`, `"role": "viewer"`, `"team": "shop"`, `"cluster_name": "production"`)
	c.ctl("context", "revoke", "alice").must(t, 0)
	c.ctl("whoami", "--context", alice).expect(t, 2, "revoked")
}
