//go:build unix

package identity

import (
	"os"
	"syscall"
)

// keepOwner sets the owner of the file at path to the owner of the file it replaced.
func keepOwner(path string, replaced os.FileInfo) error {
	owner, ok := replaced.Sys().(*syscall.Stat_t)
	if !ok || int(owner.Uid) == os.Geteuid() {
		return nil
	}
	return os.Chown(path, int(owner.Uid), int(owner.Gid))
}
