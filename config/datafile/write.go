package datafile

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// WriteFile atomically replaces the file at path with data, with mode 0600.
func WriteFile(path string, data []byte) error {
	err := Replace(path, 0o600, func(w io.Writer) error {
		_, err := w.Write(data)
		return err
	})
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}

// Replace atomically replaces the file at path with the output of write. After an error or a power failure,
// the file has either its old or its new content. The directory must exist.
func Replace(path string, mode fs.FileMode, write func(io.Writer) error) error {
	dir := filepath.Dir(path)
	f, err := os.CreateTemp(dir, "."+filepath.Base(path)+"-*.tmp") // mode 0600
	if err != nil {
		if cause := new(fs.PathError); errors.As(err, &cause) { // omit the temporary name
			err = cause.Err
		}
		return fmt.Errorf("cannot create a file in %s: %w", dir, err)
	}
	err = write(f)
	if err == nil && mode != 0o600 {
		err = f.Chmod(mode)
	}
	if err == nil {
		err = f.Sync()
	}
	if err = cmp.Or(err, f.Close()); err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		os.Remove(f.Name())
		return err
	}
	return SyncDirectory(dir)
}

// SyncDirectory makes a directory's entries durable, so that a power failure cannot undo a rename. It
// succeeds on file systems that do not support this, such as some network and FUSE mounts.
func SyncDirectory(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return ignoreUnsupported(f.Sync())
}

// ignoreUnsupported returns nil if err means that the file system does not implement sync.
func ignoreUnsupported(err error) error {
	for _, unsupported := range []error{syscall.EINVAL, syscall.ENOTSUP, syscall.ENOSYS, syscall.EBADF} {
		if errors.Is(err, unsupported) {
			return nil
		}
	}
	return err
}
