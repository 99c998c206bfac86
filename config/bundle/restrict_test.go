package bundle

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestRestrict(t *testing.T) {
	dir := t.TempDir()
	modes := map[string]os.FileMode{
		"admin.yaml": 0o600, "admin.yaml.damaged": 0o600, ".admin.yaml-12.tmp": 0o600, "identity.json-34.tmp": 0o600,
		"identity.json": 0o600,
		"store/raft.db": 0o600, "peers.json": 0o644, "store-front": 0o644, "admin.yaml.txt": 0o644,
	}
	if err := os.Mkdir(filepath.Join(dir, "store"), 0o755); err != nil {
		t.Fatal(err)
	}
	for name := range modes {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	modes["store"] = 0o700
	var log bytes.Buffer
	logger := slog.New(slog.NewTextHandler(&log, nil))
	if err := Restrict(logger, dir, "admin.yaml", "identity.json", "store", "missing"); err != nil {
		t.Fatal(err)
	}
	for name, want := range modes {
		info, err := os.Stat(filepath.Join(dir, name))
		if err != nil || info.Mode().Perm() != want {
			t.Errorf("%s: %v, %v, want %v", name, info.Mode(), err, want)
		}
		if logged := strings.Contains(log.String(), "file="+filepath.Join(dir, name)+" "); logged != (want != 0o644) {
			t.Errorf("%s: logged: %v", name, logged)
		}
	}
	log.Reset()
	if err := Restrict(logger, dir, "admin.yaml", "identity.json", "store"); err != nil || log.Len() > 0 {
		t.Errorf("again: %v, %s", err, &log)
	}
	if err := Restrict(logger, filepath.Join(dir, "none"), "x"); err != nil {
		t.Errorf("a directory that does not exist: %v", err)
	}
}

func TestRestrictWarnsOfSharedDirectories(t *testing.T) {
	for mode, want := range map[os.FileMode]bool{
		0o755: false, 0o775: true, 0o777: true, 0o777 | os.ModeSticky: false,
		0o775 | os.ModeSetgid: false, // a Kubernetes volume with fsGroup
		0o777 | os.ModeSetgid: true,
	} {
		dir := t.TempDir()
		if err := os.Chmod(dir, mode); err != nil {
			t.Fatal(err)
		}
		var log bytes.Buffer
		if err := Restrict(slog.New(slog.NewTextHandler(&log, nil)), dir); err != nil {
			t.Fatal(err)
		}
		if got := strings.Contains(log.String(), "other users can replace files"); got != want {
			t.Errorf("%v: a warning: %v, want %v", mode, got, want)
		}
	}
}
