package bundle

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// Restrict removes group and other permissions from the named secret files and directories in dir, because a
// copy or restore may not preserve file modes. It also covers directory contents, ".damaged" copies and
// temporary files. It logs each change and ignores missing files.
func Restrict(logger *slog.Logger, dir string, names ...string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	failures := []error{err}
	if info, err := os.Stat(dir); err == nil && writableByOthers(info.Mode()) {
		logger.Warn("other users can replace files in the data directory: run chmod go-w", "directory", dir, "mode",
			info.Mode().Perm().String())
	}
	for _, entry := range entries {
		if !slices.ContainsFunc(names, func(name string) bool { return isVariantOf(entry.Name(), name) }) {
			continue
		}
		path := filepath.Join(dir, entry.Name())
		failures = append(failures, restrict(logger, path))
		inner, _ := os.ReadDir(path) // fails if path is not a directory
		for _, entry := range inner {
			failures = append(failures, restrict(logger, filepath.Join(path, entry.Name())))
		}
	}
	return errors.Join(failures...)
}

// writableByOthers reports whether other users can replace files in a directory. Group write access is
// accepted with the setgid bit: Kubernetes sets both for a volume's fsGroup, and the process cannot change
// them.
func writableByOthers(dir fs.FileMode) bool {
	others := fs.FileMode(0o022)
	if dir&fs.ModeSetgid != 0 {
		others = 0o002
	}
	return dir&others != 0 && dir&fs.ModeSticky == 0
}

// isVariantOf reports whether file is name itself, its ".damaged" copy or its temporary file.
func isVariantOf(file, name string) bool {
	rest, ok := strings.CutPrefix(strings.TrimPrefix(file, "."), name)
	return ok && (rest == "" || rest == ".damaged" || strings.HasPrefix(rest, "-") && strings.HasSuffix(rest, ".tmp"))
}

func restrict(logger *slog.Logger, path string) error {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // removed concurrently, or a dangling symlink
	}
	if err != nil {
		return err
	}
	mode, want := info.Mode().Perm(), fs.FileMode(0o600)
	if info.IsDir() {
		want = 0o700
	}
	if mode&0o077 == 0 || !info.IsDir() && !info.Mode().IsRegular() {
		return nil
	}
	if err := os.Chmod(path, want); err != nil {
		return err // err includes the path
	}
	logger.Warn("restricted permissions of a secret file readable by other users", "file", path, "mode", mode.String())
	return nil
}
