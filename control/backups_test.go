package control

import (
	"bytes"
	"crypto/x509"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/access"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/keyring"
	"github.com/pyserve/pyserve/control/store"
)

// replacementFor returns the options of a control node that has only a copy of c's current identity.
func replacementFor(t *testing.T, c *Control) Options {
	t.Helper()
	dir := t.TempDir()
	from := os.DirFS(filepath.Join(c.options.DataDir, identity.DirectoryName))
	if err := os.CopyFS(filepath.Join(dir, identity.DirectoryName), from); err != nil {
		t.Fatal(err)
	}
	return optionsFor(dir)
}

// restoreInto restores a backup of from into to, and returns the warnings.
func restoreInto(t *testing.T, from, to *Control) string {
	t.Helper()
	var backup bytes.Buffer
	if err := from.Backups.Write(t.Context(), &backup); err != nil {
		t.Fatal(err)
	}
	r, plan, err := to.Backups.Read(t.Context(), bytes.NewReader(backup.Bytes()), int64(backup.Len()), nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := to.Backups.Restore(t.Context(), r); err != nil {
		t.Fatal(err)
	}
	return strings.Join(plan.GetWarnings(), "\n")
}

func TestRestoreWithoutALossHasNoWarnings(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		if got := restoreInto(t, c, c); got != "" {
			t.Errorf("got %q, want no warnings", got)
		}
	})
}

func TestRestoreWarnsAboutRetiredKeys(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		old := start(t, optionsFor(t.TempDir()))
		outdated := replacementFor(t, old)
		ring := keyring.Ring{Keys: [][]byte{bytes.Repeat([]byte{7}, 32)}, Since: time.Now()}
		if err := old.store.SetGossipKeys(t.Context(), ring, nil); err != nil {
			t.Fatal(err)
		}
		if err := old.store.SetReleaseKeys(t.Context(), ring, nil); err != nil {
			t.Fatal(err)
		}
		if err := old.GossipKeys.Apply(); err != nil {
			t.Fatal(err)
		}
		if err := old.ReleaseKeys.Apply(); err != nil {
			t.Fatal(err)
		}
		stale, current := restoreInto(t, old, start(t, outdated)), restoreInto(t, old, start(t, replacementFor(t, old)))
		for _, advice := range []string{"pyservectl keys rotate gossip", "pyservectl keys rotate signing"} {
			if !strings.Contains(stale, advice) {
				t.Errorf("outdated identity: got %q, want %q", stale, advice)
			}
			if strings.Contains(current, advice) {
				t.Errorf("current identity: got %q, want no %q", current, advice)
			}
		}
	})
}

// A restore parses the audit entries of Registry.Revoke and Tokens.Revoke.
func TestNewerBackupRevokesWhatAnOlderOneRestored(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		old := start(t, optionsFor(t.TempDir()))
		enrol(t, old, "n1")
		c := start(t, replacementFor(t, old))
		restoreInto(t, old, c)
		token := identity.TokenID(joinToken(t, old))
		if !c.Nodes.Registered("n1") || !c.Tokens.Exists(token) {
			t.Fatalf("after the first restore: got %v and %v, want n1 and %s", c.store.Nodes(), c.Tokens.List(), token)
		}

		ctx, _ := audit.Begin(t.Context(), "alice", "admin", "", "RevokeNode")
		if _, err := old.Nodes.Revoke(ctx, "n1"); err != nil {
			t.Fatal(err)
		}
		ctx, _ = audit.Begin(t.Context(), "alice", "admin", "", "RevokeToken")
		if _, _, err := old.Tokens.Revoke(ctx, token); err != nil {
			t.Fatal(err)
		}
		restoreInto(t, old, c)
		if c.Nodes.Registered("n1") {
			t.Error("n1 is registered, want it revoked")
		}
		if c.Tokens.Exists(token) {
			t.Error("the token exists, want it revoked")
		}
	})
}

func TestRestoreReplacesAnAdminContextThatTheBackupRevokes(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		old := start(t, optionsFor(t.TempDir()))
		if _, _, err := old.Contexts.Revoke(t.Context(), access.AdminName); err != nil {
			t.Fatal(err)
		}
		c := start(t, replacementFor(t, old))
		restoreInto(t, old, c)
		if got, want := c.Contexts.RevokedUntil(access.AdminName), old.Contexts.RevokedUntil(access.AdminName); !got.Equal(want) {
			t.Errorf("admin is revoked until %v, want %v", got, want)
		}
		restored := readAll(t, c.options.DataDir, AdminFile)[AdminFile]
		if err := c.admin.Ensure(); err != nil {
			t.Fatal(err)
		}
		if readAll(t, c.options.DataDir, AdminFile)[AdminFile] != restored {
			t.Error("admin.yaml was invalid after the restore: Ensure replaced it")
		}
	})
}

func TestRevokeCoversAnUnrecordedPostdatedContext(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		o := optionsFor(t.TempDir())
		now := time.Now()
		o.Now = func() time.Time { return now }
		c := start(t, o)
		if _, _, err := c.Contexts.Revoke(t.Context(), "bob"); err != nil {
			t.Fatal(err)
		}
		certificate, err := c.ca.IssueUser("bob", identity.RoleAdmin, requestFor(t, newKey(t)), time.Hour, c.Contexts.RevokedUntil("bob"))
		if err != nil {
			t.Fatal(err)
		}
		leaf, err := x509.ParseCertificate(certificate)
		if err != nil {
			t.Fatal(err)
		}
		bob := identity.Peer{Name: "bob", Role: identity.RoleAdmin, Issued: identity.IssuedAt(leaf)}
		errorIs(t, c.Contexts.Check(bob), nil)
		if _, _, err := c.Contexts.Revoke(t.Context(), "bob"); err != nil {
			t.Fatal(err)
		}
		errorIs(t, c.Contexts.Check(bob), access.ErrContextRevoked)
	})
}

func TestRevokeTokenDoesNotEchoASecret(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		token := joinToken(t, c)
		_, _, err := c.Tokens.Revoke(t.Context(), token)
		errorIs(t, err, store.ErrTokenNotFound)
		if secret := strings.Split(token, ".")[2]; strings.Contains(err.Error(), secret) {
			t.Errorf("got %q, want no secret", err)
		}
	})
}
