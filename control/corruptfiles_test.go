package control

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/identity"
)

// restartedAfter starts a control node, stops it, calls change, and restarts it. warnings holds its
// warn-level log.
func restartedAfter(t *testing.T, change func(dir string)) (c *Control, dir, warnings string) {
	t.Helper()
	dir = t.TempDir()
	c, _ = New(optionsFor(dir))
	if err := c.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := c.Stop(); err != nil {
		t.Fatal(err)
	}
	change(dir)
	var log logLines
	o := optionsFor(dir)
	o.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
	return start(t, o), dir, log.String()
}

func TestCorruptFilesAreReplacedAndSetAside(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		file   string
		damage func(content []byte) []byte
		reason string
	}{
		"half a context":      {AdminFile, func(b []byte) []byte { return b[:len(b)/2] }, "incomplete context"},
		"an empty context":    {AdminFile, func([]byte) []byte { return nil }, "empty file"},
		"zeros for a context": {AdminFile, func(b []byte) []byte { return make([]byte, len(b)) }, "incomplete context"},
		"half a token":        {JoinTokenFile, func(b []byte) []byte { return b[:len(b)/2] }, "malformed token"},
		"an empty token":      {ControlTokenFile, func([]byte) []byte { return nil }, "malformed token"},
		"another secret":      {JoinTokenFile, otherSecret, "its secret does not match token "},
		"the other kind's file": {JoinTokenFile,
			func(b []byte) []byte { return []byte(strings.Replace(string(b), "psj1", "psc1", 1)) },
			"nodes require a join token"},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				var damaged []byte
				c, dir, warnings := restartedAfter(t, func(dir string) {
					path := filepath.Join(dir, tt.file)
					whole, err := os.ReadFile(path)
					if err != nil {
						t.Fatal(err)
					}
					damaged = tt.damage(whole)
					if err := os.WriteFile(path, damaged, 0o600); err != nil {
						t.Fatal(err)
					}
					if err := os.Chmod(path, 0o644); err != nil { // the copy must still be readable by its owner only
						t.Fatal(err)
					}
				})
				path := filepath.Join(dir, tt.file)
				for _, text := range []string{path, tt.reason, "recreating a corrupt file", path + ".damaged"} {
					if !strings.Contains(warnings, text) {
						t.Errorf("%q is missing in\n%s", text, warnings)
					}
				}
				if strings.Count(warnings, "\n") != 2 { // the other warning is about the file mode
					t.Errorf("the log is\n%s", warnings)
				}
				for _, secret := range []string{"PRIVATE KEY", "MIG", string(bytes.TrimSpace(damaged))} {
					if secret != "" && strings.Contains(warnings, secret) {
						t.Errorf("the log holds %q", secret)
					}
				}
				for _, file := range []string{path, path + ".damaged"} {
					if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
						t.Errorf("%s: %v, %v", file, info, err)
					}
				}
				if kept, err := os.ReadFile(path + ".damaged"); err != nil || !bytes.Equal(kept, damaged) {
					t.Errorf("%v; the copy has %d of %d bytes", err, len(kept), len(damaged))
				}
				enrol(t, c, "n1")
				if _, err := identity.LoadContext(filepath.Join(dir, AdminFile)); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// otherSecret returns a token with the same ID and a different secret.
func otherSecret(token []byte) []byte {
	fields := strings.Split(string(token), ".")
	secret := []byte(fields[2])
	secret[0] = 'A' + (secret[0]-'A'+1)%26
	fields[2] = string(secret)
	return []byte(strings.Join(fields, "."))
}

func TestMissingFilesAndRevokedTokensAreNotCorrupt(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		_, dir, warnings := restartedAfter(t, func(dir string) {
			for _, file := range []string{AdminFile, ControlTokenFile} {
				if err := os.Remove(filepath.Join(dir, file)); err != nil {
					t.Fatal(err)
				}
			}
			c, _ := New(optionsFor(dir))
			if err := c.Start(t.Context()); err != nil {
				t.Fatal(err)
			}
			if _, _, err := c.Tokens.Revoke(t.Context(), identity.TokenID(joinToken(t, c))); err != nil {
				t.Fatal(err)
			}
			if err := c.Stop(); err != nil {
				t.Fatal(err)
			}
		})
		if aside, _ := filepath.Glob(filepath.Join(dir, "*.damaged")); len(aside) > 0 || warnings != "" {
			t.Errorf("set aside: %v; the log is\n%s", aside, warnings)
		}
	})
}

func TestLooseModesAreRestricted(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		files := []string{AdminFile, JoinTokenFile, ControlTokenFile, "store/raft.db", "identity/seal.key"}
		_, dir, warnings := restartedAfter(t, func(dir string) {
			for _, name := range files {
				if err := os.Chmod(filepath.Join(dir, name), 0o644); err != nil {
					t.Fatal(err)
				}
			}
		})
		for _, name := range files {
			info, err := os.Stat(filepath.Join(dir, name))
			if err != nil || info.Mode().Perm() != 0o600 {
				t.Errorf("%s: %v, %v", name, info.Mode(), err)
			}
			if !strings.Contains(warnings, filepath.Join(dir, name)) {
				t.Errorf("%s is not in the log:\n%s", name, warnings)
			}
		}
	})
}
