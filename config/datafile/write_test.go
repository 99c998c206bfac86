package datafile

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestWriteFileIsAtomic(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "join-token")
	for _, content := range []string{"one\n", "two\n"} {
		if err := WriteFile(path, []byte(content)); err != nil {
			t.Fatal(err)
		}
		if data, _ := os.ReadFile(path); string(data) != content {
			t.Fatalf("got %q", data)
		}
	}
	// A file cannot replace a directory, not even for root.
	taken := filepath.Join(dir, "taken")
	if err := os.Mkdir(taken, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := WriteFile(taken, nil); err == nil {
		t.Error("want an error")
	}
	if err := WriteFile(filepath.Join(dir, "missing", "x"), nil); err == nil {
		t.Error("want an error")
	}
	if entries, _ := os.ReadDir(dir); len(entries) != 2 {
		t.Errorf("left over: %v", entries)
	}
}

func TestFailedReplaceKeepsTheOldFile(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "tool.1")
	for _, before := range []string{"", "of an earlier version"} {
		if before != "" {
			if err := os.WriteFile(path, []byte(before), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		err := Replace(path, 0o644, func(to io.Writer) error {
			io.WriteString(to, "a part")
			return syscall.ENOSPC
		})
		if got, _ := os.ReadFile(path); !errors.Is(err, syscall.ENOSPC) || string(got) != before {
			t.Errorf("got %q and the error %v, want %q", got, err, before)
		}
		if files, err := os.ReadDir(dir); err != nil || len(files) != min(len(before), 1) {
			t.Errorf("%v is left, %v", files, err)
		}
	}
}

// Some file systems cannot sync a directory. That must not make the node reject every revision.
func TestUnsupportedSyncIsIgnored(t *testing.T) {
	for _, err := range []error{syscall.EINVAL, syscall.ENOTSUP, syscall.ENOSYS} {
		if got := ignoreUnsupported(&os.PathError{Op: "sync", Path: "d", Err: err}); got != nil {
			t.Error(got)
		}
	}
	for _, err := range []error{syscall.EIO, syscall.ENOSPC, syscall.EROFS} {
		if got := ignoreUnsupported(&os.PathError{Op: "sync", Path: "d", Err: err}); !errors.Is(got, err) {
			t.Errorf("%v became %v", err, got)
		}
	}
}

func TestReplaceSetsTheMode(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	for _, want := range []fs.FileMode{0o644, 0o600} {
		if err := Replace(path, want, func(io.Writer) error { return nil }); err != nil {
			t.Fatal(err)
		}
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		if got := info.Mode().Perm(); got != want {
			t.Errorf("got mode %v, want %v", got, want)
		}
	}
}
