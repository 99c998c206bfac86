//go:build unix

package listener

import (
	"math"

	"golang.org/x/sys/unix"
)

// MaxOpenFiles returns the process's file descriptor limit (RLIMIT_NOFILE).
func MaxOpenFiles() int {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return math.MaxInt32 // treat the limit as infinite; accept fails at the real one
	}
	return int(min(uint64(limit.Cur), math.MaxInt32))
}
