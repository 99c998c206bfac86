package sitestore

import (
	"os"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// maxSingleSyncs is the maximum number of files synced individually. syncfs is much faster for many files, but
// also waits for other programs' writes.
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
	if unix.Syncfs(int(f.Fd())) != nil { // unsupported or failed; fsync identifies the failing file
		return syncEach(names)
	}
	return nil
}

// maxReserve is the maximum disk space reserved for the data directory's other files.
const maxReserve = 64 << 20

// hasSpace reports whether dir's file system has room for size bytes. It returns true if free space is unknown.
func hasSpace(dir string, size int64) bool {
	var fs unix.Statfs_t
	if unix.Statfs(dir, &fs) != nil || fs.Blocks == 0 {
		return true
	}
	block := uint64(fs.Bsize)
	return uint64(size)+min(maxReserve, fs.Blocks*block/20) <= fs.Bavail*block
}

// StampOf returns an open file's stamp. It uses the status change time, since tools restore the modification time.
func StampOf(f *os.File) (Stamp, error) {
	var info unix.Stat_t
	err := unix.Fstat(int(f.Fd()), &info)
	return Stamp{info.Size, info.Ctim.Nano()}, err
}

// IsLocal reports whether f is on a file system that is known to keep an open file's attributes in
// memory, and never waits for a server.
func IsLocal(f *os.File) bool {
	const zfsMagic = 0x2fc12fc1
	var fs unix.Statfs_t
	if unix.Fstatfs(int(f.Fd()), &fs) != nil {
		return false
	}

	switch uint32(fs.Type) {
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.F2FS_SUPER_MAGIC,
		unix.TMPFS_MAGIC, zfsMagic:
		return true
	case unix.OVERLAYFS_SUPER_MAGIC: // stored files are in the upper layer, which cannot be remote
		return true
	}
	return false
}

// StampOfLocal is like [StampOf], for a file that satisfies [IsLocal]. It bypasses the Go scheduler,
// because an ordinary system call wakes the runtime's monitor thread, which then polls every 20 µs.
func StampOfLocal(f *os.File) (Stamp, error) {
	if runtime.GOARCH != "amd64" && runtime.GOARCH != "arm64" { // SYS_FSTAT may not fill a Stat_t
		return StampOf(f)
	}

	var info unix.Stat_t
	_, _, errno := syscall.RawSyscall(unix.SYS_FSTAT, f.Fd(), uintptr(unsafe.Pointer(&info)), 0)
	runtime.KeepAlive(f)
	if errno != 0 {
		return Stamp{}, errno
	}
	return Stamp{info.Size, info.Ctim.Nano()}, nil
}
