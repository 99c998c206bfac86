package accesslog

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"
)

// filePermissions denies access to other local users, because the log contains client addresses.
const filePermissions = 0o640

// readerPoll is the interval at which a FIFO is polled for a reader.
const readerPoll = 100 * time.Millisecond

var errNoReader = errors.New("access log is a FIFO without a reader")

// File is an append-only log file. A Log reopens it after it is renamed or removed. It is safe for concurrent
// use.
type File struct {
	path string
	// fullAt is the rotation size in bytes, or 0 to disable rotation. keep is the number of rotated files to
	// retain. target is path with symlinks resolved.
	fullAt int64
	keep   int
	target string

	// mu guards the fields below. It is not held during writes, so Close does not wait for a blocked write.
	mu     sync.Mutex
	file   *os.File // nil after Close, and until a FIFO has a reader
	closed bool
}

// OpenFile opens the file at path, or creates it with mode 0640. The directory must exist. If path is a FIFO without a
// reader, the first Write waits for one.
func OpenFile(path string) (*File, error) {
	file, err := openAppend(path)
	if err != nil && !errors.Is(err, errNoReader) {
		return nil, err
	}
	return &File{path: path, file: file}, nil
}

// RotateAt makes a Log rename the file to PATH.full.1 once it reaches size bytes, shifting older files to
// PATH.full.2 and so on. keep, at least 1, is the number of files to retain. The size is checked about once a
// second, so files may grow somewhat larger. Call it before New.
func (f *File) RotateAt(size int64, keep int) {
	target, err := filepath.EvalSymlinks(f.path)
	if err != nil {
		return // for example, /dev/stdout on a pipe
	}
	f.fullAt, f.keep, f.target = size, keep, target
}

func openAppend(path string) (*os.File, error) {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND|syscall.O_NONBLOCK, filePermissions)
	if errors.Is(err, syscall.ENXIO) {
		if info, err := os.Stat(path); err == nil && info.Mode()&fs.ModeNamedPipe != 0 {
			return nil, errNoReader
		}
	}
	if err != nil {
		return nil, fmt.Errorf("open access log: %w", err)
	}
	return file, nil
}

func (f *File) current() (*os.File, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return nil, fmt.Errorf("access log %s: %w", f.path, os.ErrClosed)
	}
	if f.file == nil {
		return nil, errNoReader
	}
	return f.file, nil
}

// Write appends p to the file.
func (f *File) Write(p []byte) (int, error) {
	file, err := f.current()
	for ; errors.Is(err, errNoReader); file, err = f.current() {
		switch opened, err := openAppend(f.path); {
		case errors.Is(err, errNoReader):
			time.Sleep(readerPoll)
		case err != nil:
			return 0, err
		case !f.swap(nil, opened):
			opened.Close()
		}
	}
	if err != nil {
		return 0, err
	}
	return file.Write(p)
}

// Close closes the file, so that later writes fail. It is idempotent.
func (f *File) Close() error {
	f.mu.Lock()
	old := f.file
	f.file, f.closed = nil, true
	f.mu.Unlock()
	if old == nil {
		return nil
	}
	return old.Close()
}

// reopenIfMoved reopens the path if the file was moved or is full. On error, the old file stays in use.
func (f *File) reopenIfMoved() (reopened bool, err error) {
	open, err := f.current()
	if errors.Is(err, errNoReader) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	same, err := isFileAt(open, f.path)
	if err == nil && same {
		var rotated bool
		rotated, err = f.rotateIfFull(open)
		same = !rotated
	}
	if same || err != nil {
		return false, err
	}
	file, err := openAppend(f.path)
	if err != nil {
		return false, err
	}
	if !f.swap(open, file) {
		file.Close()
		return false, fmt.Errorf("access log %s: %w", f.path, os.ErrClosed)
	}
	if err := open.Close(); err != nil {
		return true, fmt.Errorf("close renamed access log: %w", err)
	}
	return true, nil
}

// rotateIfFull renames the file if it has reached the rotation size, and reports whether it did.
func (f *File) rotateIfFull(open *os.File) (bool, error) {
	if f.fullAt == 0 {
		return false, nil
	}
	if info, err := open.Stat(); err != nil || info.Size() < f.fullAt {
		return false, err
	}
	// Rename the target, not a symlink. A link such as /dev/stdout follows the renamed file, so check that
	// the target is still the open file.
	if there, err := isFileAt(open, f.target); !there || err != nil {
		return false, err
	}
	for n := f.keep; n > 1; n-- {
		if err := os.Rename(f.numbered(n-1), f.numbered(n)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return false, fmt.Errorf("rotate access log: %w", err)
		}
	}
	if err := os.Rename(f.target, f.numbered(1)); err != nil {
		return false, fmt.Errorf("rotate access log: %w", err)
	}
	return true, nil
}

// numbered returns the name of the n-th rotated file. The name differs from logrotate's PATH.n, so that built-in
// rotation and logrotate do not delete each other's files.
func (f *File) numbered(n int) string { return f.target + ".full." + strconv.Itoa(n) }

// swap replaces old with next and reports whether it did. It does nothing if the File has been closed or old is
// no longer the current file.
func (f *File) swap(old, next *os.File) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed || f.file != old {
		return false
	}
	f.file = next
	return true
}

// isFileAt reports whether path refers to the open file.
func isFileAt(file *os.File, path string) (bool, error) {
	there, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("stat access log path: %w", err)
	}
	ours, err := file.Stat()
	if err != nil {
		return false, fmt.Errorf("stat access log file descriptor: %w", err)
	}
	return os.SameFile(there, ours), nil
}
