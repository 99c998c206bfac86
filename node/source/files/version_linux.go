package files

import (
	"io/fs"
	"syscall"
)

// versionOf returns a file's version. It includes the status change time (ctime), since tools such as cp -p
// restore the modification time.
func versionOf(_ string, info fs.FileInfo) version {
	s := info.Sys().(*syscall.Stat_t)
	return version{uint64(s.Dev), s.Ino, info.Size(), info.ModTime().UnixNano(), s.Ctim.Nano()}
}
