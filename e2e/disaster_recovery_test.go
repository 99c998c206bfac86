package e2e

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// saveIdentity copies the control node's identity directory, as docs/guides/backup.md advises, and returns the copy.
func (c *cluster) saveIdentity() string {
	c.t.Helper()
	saved := filepath.Join(c.t.TempDir(), "identity")
	if err := os.CopyFS(saved, os.DirFS(filepath.Join(c.control.dataDir, "identity"))); err != nil {
		c.t.Fatal(err)
	}
	return saved
}

// rebuildControl destroys the control node, and starts the current version with only a copy of its identity.
func (c *cluster) rebuildControl(identity string) {
	c.t.Helper()
	c.control.kill()
	if err := os.RemoveAll(c.control.dataDir); err != nil {
		c.t.Fatal(err)
	}
	if err := os.CopyFS(filepath.Join(c.control.dataDir, "identity"), os.DirFS(identity)); err != nil {
		c.t.Fatal(err)
	}
	c.version, c.control.program = binaries{}, ""
	c.restartControl()
}

// jsonRows returns the elements of a list in a command's JSON output.
func (c *cluster) jsonRows(key string, args ...string) []string {
	c.t.Helper()
	var output map[string]json.RawMessage
	var list []map[string]any
	stdout := c.ctl(append(args, "-o", "json")...).must(c.t, 0).stdout
	if err := json.Unmarshal([]byte(stdout), &output); err != nil {
		c.t.Fatalf("%v: %v\n%s", args, err, stdout)
	}
	if err := json.Unmarshal(output[key], &list); err != nil {
		c.t.Fatalf("%v: key %s: %v\n%s", args, key, err, stdout)
	}
	var rows []string
	for _, row := range list {
		text, _ := json.Marshal(row)
		rows = append(rows, string(text))
	}
	return rows
}

// accessFixture is a backup of a cluster with valid and revoked credentials.
type accessFixture struct {
	identity, backup                    string // paths
	alice, bob                          string // paths of a valid and a revoked context
	validToken, usedToken, revokedToken string // paths
}

// newAccessFixture populates a cluster that has no nodes yet and backs it up. Afterwards n1 is registered and
// running.
func newAccessFixture(c *cluster) accessFixture {
	t := c.t
	t.Helper()
	save := func(file string, args ...string) string { return c.write(file, c.ctl(args...).must(t, 0).stdout) }
	f := accessFixture{
		identity:   c.saveIdentity(),
		backup:     filepath.Join(c.dir, "pyserve.backup"),
		alice:      save("alice.yaml", "context", "create", "alice", "--role", "editor"),
		bob:        save("bob.yaml", "context", "create", "bob", "--role", "admin"),
		validToken: save("valid-token", "token", "create", "--node-pattern", "edge-*"),
		usedToken:  save("used-token", "token", "create", "--uses", "1"),
	}
	revoked := c.ctl("token", "create").must(t, 0).stdout
	f.revokedToken = c.write("revoked-token", revoked)
	c.ctl("token", "revoke", strings.Split(revoked, ".")[1]).must(t, 0)
	c.ctl("context", "revoke", "bob").must(t, 0)
	c.start(c.addNode("n1", "--token-file", f.usedToken))
	c.connected("n1")
	c.mustApply(route("/a", newBackend(t, "b").port))
	c.ctl("backup", f.backup).must(t, 0)
	return f
}

// check verifies that the cluster accepts exactly the credentials that it accepted at the time of the backup.
func (f accessFixture) check(c *cluster) {
	t := c.t
	t.Helper()
	c.ctlWithContext(f.alice, "history").expect(t, 0)
	c.ctlWithContext(f.bob, "history").expect(t, 2, "context was revoked")
	used, revoked := c.addNode("n2", "--token-file", f.usedToken), c.addNode("n3", "--token-file", f.revokedToken)
	c.start(used)
	c.start(revoked)
	c.start(c.addNode("edge-1", "--token-file", f.validToken))
	used.logs(t, "token has no uses left")
	revoked.logs(t, "was revoked")
	c.connected("edge-1")
	c.connected("n1")
	if got := c.converged().Revision; got != 1 {
		t.Errorf("active revision: got %d, want 1", got)
	}
}

func (c *cluster) ctlWithContext(context string, args ...string) result {
	c.t.Helper()
	args = append([]string{"--context", context}, args...)
	return runToEnd(c.t, command{name: "pyservectl", program: programs.pyservectl, args: args, dir: c.dir}, "")
}

// TestRebuildAfterTotalLoss follows "After a total loss" in docs/guides/backup.md.
func TestRebuildAfterTotalLoss(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	f := newAccessFixture(c)
	contexts := func() []string { return c.jsonRows("contexts", "context", "list") }
	tokens := func() []string { return c.jsonRows("tokens", "token", "list") }
	trail := func() []string { return c.jsonRows("entries", "audit") } // the command also verifies the hash chain
	wantRows, wantTrail := slices.Concat(contexts(), tokens()), trail()
	wantTrail = slices.DeleteFunc(wantTrail, func(row string) bool { return strings.Contains(row, `"method":"Backup"`) })
	carol := c.write("carol.yaml", c.ctl("context", "create", "carol", "--role", "admin").must(t, 0).stdout)

	c.rebuildControl(f.identity)
	c.ctl("restore", "--yes", f.backup).expect(t, 0, "revocations newer than the backup", "are gone")

	rows, entries := slices.Concat(contexts(), tokens()), trail()
	for _, want := range wantRows {
		if !slices.Contains(rows, want) {
			t.Errorf("contexts and tokens: got %s, want %s among them", rows, want)
		}
	}
	if got := entries[:min(len(entries), len(wantTrail))]; !slices.Equal(got, wantTrail) {
		t.Errorf("start of the audit trail:\ngot  %s\nwant %s", got, wantTrail)
	}
	c.ctl("restore", "--yes", f.backup).must(t, 0)
	if got, want := len(trail()), len(entries)+1; got != want {
		t.Errorf("audit entries after a second restore: got %d, want %d", got, want)
	}
	f.check(c)

	// The cluster has no record of a context that is newer than the backup.
	c.ctlWithContext(carol, "history").expect(t, 0)
	c.ctl("context", "revoke", "carol").expect(t, 0, "context carol revoked", "no record")
	c.ctlWithContext(carol, "history").expect(t, 2, "context was revoked")
	c.ctl("context", "list").expect(t, 0, "carol")
}

// TestRestoreAsATest follows "Test a restore" in docs/guides/backup.md.
func TestRestoreAsATest(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	f := newAccessFixture(c)
	c.ctl("restore", "--test", "--yes", f.backup).expect(t, 2, "nothing was changed")

	c.rebuildControl(f.identity)
	c.ctl("restore", "--test", "--yes", f.backup).expect(t, 0, "this cluster is a copy")
	c.start(c.addNode("edge-1", "--token-file", f.validToken))
	c.start(c.addNode("test"))
	c.connected("test")
	for _, name := range []string{"n1", "edge-1"} {
		c.node(name).logs(t, "has a restored copy of the cluster")
	}
	c.ctl("status", "--strict").expect(t, 1, "restored_copy", "pyservectl cluster take-over")

	c.ctl("cluster", "take-over").expect(t, 0, "now in charge")
	c.connected("n1")
	c.connected("edge-1")
	c.ctl("cluster", "take-over").expect(t, 0, "already in charge")
}

func TestRebuildFromBackupOfRelease(t *testing.T) {
	t.Parallel()
	forEachRelease(t, func(t *testing.T, version string, old binaries) {
		c := &cluster{t: t, dir: t.TempDir(), version: old}
		c.begin()
		f := newAccessFixture(c)
		c.rebuildControl(f.identity)
		r := c.ctl("restore", "--yes", f.backup).expect(t, 0)
		output := r.stdout + r.stderr
		if got, want := strings.Contains(output, "format 1"), !isAtLeast(t, version, "0.3.0"); got != want {
			t.Errorf("warning about backup format 1: got %t, want %t:\n%s", got, want, output)
		}
		f.check(c)
	})
}

// A restore reads revocations from the audit trail, so it depends on what the releases wrote there.
func TestRestoreKeepsRevocationsOfRelease(t *testing.T) {
	t.Parallel()
	forEachRelease(t, func(t *testing.T, _ string, old binaries) {
		c := &cluster{t: t, dir: t.TempDir(), version: old}
		c.begin("n1")
		token := strings.Split(c.ctl("token", "create").must(t, 0).stdout, ".")[1]
		c.ctl("backup", "old.backup").must(t, 0)
		c.ctl("token", "revoke", token).must(t, 0)
		c.ctl("node", "revoke", "n1").must(t, 0)
		c.control.kill()
		c.version, c.control.program = binaries{}, ""
		c.restartControl()
		c.ctl("restore", "--yes", "old.backup").must(t, 0)
		c.ctl("token", "revoke", token).expect(t, 2, "no such token")
		c.ctl("node", "revoke", "n1").expect(t, 2, "node is not registered")
	})
}

// An outdated copy of the identity must not revive contexts invalidated by a CA rotation.
func TestRebuildWithIdentityFromBeforeCARotation(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	outdated := c.saveIdentity()
	ended := c.write("ended.yaml", c.ctl("context", "create", "ended", "--role", "admin").must(t, 0).stdout)
	c.ctl("ca", "rotate").must(t, 0)
	c.ctl("ca", "rotate", "--finish").must(t, 0)
	current := c.write("current.yaml", c.ctl("context", "create", "current", "--role", "admin").must(t, 0).stdout)
	c.ctl("backup", "pyserve.backup").must(t, 0)

	c.rebuildControl(outdated)
	c.ctl("restore", "--yes", "pyserve.backup").expect(t, 0, "newer CA")
	c.ctlWithContext(current, "history").expect(t, 0)
	c.ctlWithContext(ended, "history").expect(t, 2, "does not belong to the cluster")
	c.ctl("history").expect(t, 0)
}
