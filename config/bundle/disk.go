package bundle

import (
	"io"
	"os"

	"github.com/pyserve/pyserve/config/datafile"
)

// fsOps holds the mutating file system calls, so that tests can inject failures. Reads need no hook, because a
// checksum verifies them.
type fsOps struct {
	// create creates a new file with mode 0600, like os.CreateTemp.
	create func(directory, pattern string) (file, error)
	link   func(from, to string) error
	rename func(from, to string) error
	remove func(path string) error
	// sync makes a directory's entries durable.
	sync func(directory string) error
}

type file interface {
	io.WriteCloser
	io.WriterAt
	Name() string
	Sync() error
}

var osFS = fsOps{
	create: func(directory, pattern string) (file, error) {
		f, err := os.CreateTemp(directory, pattern)
		if err != nil {
			return nil, err // a nil *os.File would be a non-nil interface
		}
		return f, nil
	},
	link: os.Link, rename: os.Rename, remove: os.Remove, sync: datafile.SyncDirectory,
}
