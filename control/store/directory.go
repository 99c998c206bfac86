package store

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// Files in the store directory.
const (
	lockFile     = "lock"
	logFile      = "raft.db"
	snapshotsDir = "snapshots" // raft requires this name
)

// prepareDirectory creates the directory and removes temporary files left by a crash.
func prepareDirectory(dir string) error {
	snapshots := filepath.Join(dir, snapshotsDir)
	// Create the snapshot directory here, because raft would make it world-readable and snapshots contain
	// private keys.
	if err := os.MkdirAll(snapshots, 0o700); err != nil {
		return fmt.Errorf("data directory %s is not writable: %w", dir, err)
	}
	unnamed, err := filepath.Glob(filepath.Join(dir, unlinkedPattern))
	if err != nil {
		return err
	}
	for _, file := range unnamed {
		if err := os.Remove(file); err != nil {
			return fmt.Errorf("remove temporary file: %w", err)
		}
	}
	entries, err := os.ReadDir(snapshots)
	if err != nil {
		return fmt.Errorf("read snapshot directory: %w", err)
	}
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), ".tmp") {
			if err := os.RemoveAll(filepath.Join(snapshots, e.Name())); err != nil {
				return fmt.Errorf("remove incomplete snapshot: %w", err)
			}
		}
	}
	return nil
}

// Lock is an exclusive lock on a directory. It uses flock, so it is released even if the process crashes.
type Lock struct{ file *os.File }

// Close releases the lock.
func (l *Lock) Close() error {
	// Closing the file is not enough: a child process shares the descriptor between fork and exec.
	return errors.Join(syscall.Flock(int(l.file.Fd()), syscall.LOCK_UN), l.file.Close())
}

// Acquire locks dir, creating it if necessary. It fails if another process holds the lock.
func Acquire(dir string) (*Lock, error) {
	f, err := lockDirectory(dir)
	if err != nil {
		return nil, err
	}
	return &Lock{f}, nil
}

// Exists reports whether dir contains a store, even an incomplete one.
func Exists(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, logFile))
	snapshots, _ := os.ReadDir(filepath.Join(dir, snapshotsDir))
	return !errors.Is(err, fs.ErrNotExist) || len(snapshots) > 0
}

func lockDirectory(dir string) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("cannot create the data directory %s: %w", dir, err)
	}
	f, err := os.OpenFile(filepath.Join(dir, lockFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("data directory %s is not writable: %w", dir, err)
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		defer f.Close()
		if !errors.Is(err, syscall.EWOULDBLOCK) {
			return nil, fmt.Errorf("lock data directory %s: %w", dir, err)
		}
		holder, _ := io.ReadAll(io.LimitReader(f, 20))
		return nil, fmt.Errorf("data directory %s is in use by another process (%s)",
			dir, strings.TrimSpace(string(holder)))
	}
	// The PID is used only in the error message above.
	if err := f.Truncate(0); err == nil {
		fmt.Fprintf(f, "pid %d\n", os.Getpid())
	}
	return f, nil
}
