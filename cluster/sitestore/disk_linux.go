package sitestore

import (
	"os"

	"golang.org/x/sys/unix"
)

// maxSingleSyncs is the number of files up to which each is synced by itself. syncfs is much faster for many files, but
// also waits for the writes of other programs.
const maxSingleSyncs = 64

func syncFiles(names []string) error {
	if len(names) <= maxSingleSyncs {
		return syncEach(names)
	}
	f, err := os.Open(names[0])
	if err != nil {
		return err
	}
	defer f.Close()
	if unix.Syncfs(int(f.Fd())) != nil { // unsupported, or an error that fsync attributes to a file
		return syncEach(names)
	}
	return nil
}

// maxReserve is the disk space that a transfer leaves for the data directory's other files.
const maxReserve = 64 << 20

// hasSpace reports whether size bytes fit into dir's file system, or whether that is unknown.
func hasSpace(dir string, size int64) bool {
	var fs unix.Statfs_t
	if unix.Statfs(dir, &fs) != nil || fs.Blocks == 0 {
		return true
	}
	block := uint64(fs.Bsize)
	return uint64(size)+min(maxReserve, fs.Blocks*block/20) <= fs.Bavail*block
}
