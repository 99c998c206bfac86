//go:build !linux

package sitestore

import "os"

func syncFiles(names []string) error { return syncEach(names) }

func hasSpace(string, int64) bool { return true }

// StampOf returns an open file's stamp.
func StampOf(f *os.File) (Stamp, error) {
	info, err := f.Stat()
	if err != nil {
		return Stamp{}, err
	}
	return Stamp{info.Size(), info.ModTime().UnixNano()}, nil
}

// IsLocal reports whether f is known to be on a local file system.
func IsLocal(*os.File) bool { return false }

// StampOfLocal is the same as [StampOf].
func StampOfLocal(f *os.File) (Stamp, error) { return StampOf(f) }
