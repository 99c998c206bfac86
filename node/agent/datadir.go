package agent

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"

	"github.com/pyserve/pyserve/config/bundle"
)

// bundlesDir is the subdirectory of the data directory that holds bundles.
const bundlesDir = "bundles"

// ErrDataDirInUse means that another process has locked the data directory.
var ErrDataDirInUse = errors.New("in use by another process")

// DataDir is a node's data directory, locked against other processes until Close.
type DataDir struct {
	lock *os.File
	// ReadOnly is the error from a test write, or nil if the directory is writable.
	ReadOnly error
}

// OpenDataDir creates the directory with mode 0700 if needed and locks it. A read-only directory is accepted,
// since a node can still start from it.
func OpenDataDir(path string) (*DataDir, error) {
	if err := os.MkdirAll(path, 0o700); err != nil {
		return nil, fmt.Errorf("--data-dir: %w", err)
	}
	lock, err := openLock(path)
	if err != nil {
		return nil, fmt.Errorf("cannot read --data-dir %s: %w", path, err)
	}
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		lock.Close()
		if errors.Is(err, syscall.EWOULDBLOCK) {
			return nil, fmt.Errorf("--data-dir %s is %w; give each node a separate --data-dir", path, ErrDataDirInUse)
		}
		return nil, fmt.Errorf("cannot lock --data-dir %s: %w", path, err)
	}
	return &DataDir{lock: lock, ReadOnly: testWrite(path)}, nil
}

// RestrictSecrets makes the secret files in a data directory readable only by their owner and logs each
// change. Failures are only logged, so that a node can start from a read-only disk.
func RestrictSecrets(logger *slog.Logger, path string) {
	if err := bundle.Restrict(logger, path, IdentityFile, issuedFile, bundlesDir); err != nil {
		logger.Error("other users can read secret files in the data directory", "error", err)
	}
}

// InheritDataDir returns a DataDir for a lock inherited from another process.
func InheritDataDir(path string, lock *os.File) *DataDir {
	return &DataDir{lock: lock, ReadOnly: testWrite(path)}
}

// Lock returns the open lock file. The lock is held until every process closes it.
func (d *DataDir) Lock() *os.File { return d.lock }

// openLock opens the lock file. On a read-only disk it opens the file read-only or, failing that, opens the
// directory. Either descriptor suffices for flock.
func openLock(path string) (*os.File, error) {
	file := filepath.Join(path, "lock")
	lock, err := os.OpenFile(file, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		lock, err = os.Open(file)
	}
	if err != nil {
		lock, err = os.Open(path)
	}
	return lock, err
}

// testWrite checks that the directory is writable. It writes a 4 KiB block, since an empty file can be created
// even on a full disk.
func testWrite(path string) error {
	f, err := os.CreateTemp(path, "writable-*.tmp")
	if err != nil {
		return err
	}
	_, err = f.Write(make([]byte, 4096))
	return errors.Join(err, f.Close(), os.Remove(f.Name()))
}

// Close releases the lock, as does process exit.
func (d *DataDir) Close() error { return d.lock.Close() }
