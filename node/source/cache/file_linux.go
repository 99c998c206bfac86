package cache

import (
	"os"

	"golang.org/x/sys/unix"
)

// maxMemoryFiles returns the number of descriptors that the cache may use. They come from the
// quarter of the process's limit that connections leave free.
func maxMemoryFiles() int {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		limit.Cur = 1024 // the usual default
	}
	return int(min(limit.Cur/32, 128))
}

// createMemoryFile returns an anonymous file with a copy of data, and a read-only mapping of it.
func createMemoryFile(data []byte) (_ *os.File, mapped []byte, _ error) {
	const name = "pyserve-cache"
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC|unix.MFD_NOEXEC_SEAL)
	if err == unix.EINVAL { // before Linux 6.3
		fd, err = unix.MemfdCreate(name, unix.MFD_CLOEXEC)
	}
	if err != nil {
		return nil, nil, os.NewSyscallError("memfd_create", err)
	}

	f := os.NewFile(uintptr(fd), name)
	if _, err := f.Write(data); err != nil {
		f.Close()
		return nil, nil, err
	}

	mapped, err = unix.Mmap(fd, 0, len(data), unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		f.Close()
		return nil, nil, os.NewSyscallError("mmap", err)
	}
	return f, mapped, nil
}

// closeMemoryFile frees the results of createMemoryFile. Neither call fails for valid arguments.
func closeMemoryFile(f *os.File, mapped []byte) {
	unix.Munmap(mapped)
	f.Close()
}
