package bundle

import (
	"io"
	"os"

	"github.com/pyserve/pyserve/config/datafile"
)

// fsOps are the calls that modify a directory, one per step, so that tests can make each step fail. Reads need no such
// hook, because a checksum verifies what was read.
type fsOps struct {
	// create creates a new file with mode 0600, like os.CreateTemp.
	create func(directory, pattern string) (file, error)
	link   func(from, to string) error
	rename func(from, to string) error
	remove func(path string) error
	// sync makes the names in a directory durable.
	sync func(directory string) error
}

type file interface {
	io.WriteCloser
	Name() string
	Sync() error
}

var osFS = fsOps{
	create: func(directory, pattern string) (file, error) {
		f, err := os.CreateTemp(directory, pattern)
		if err != nil {
			return nil, err // not f: a nil *os.File is a non-nil file
		}
		return f, nil
	},
	link: os.Link, rename: os.Rename, remove: os.Remove, sync: datafile.SyncDirectory,
}
