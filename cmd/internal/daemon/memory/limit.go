package memory

import (
	"io/fs"
	"math"
	"os"
	"path"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
)

// SetRuntimeLimit sets the runtime's soft memory limit from the cgroup of the container or systemd unit, unless
// GOMEMLIMIT is set. Go honors only the cgroup's CPU limit, and would grow the heap until the process is
// OOM-killed. A tenth of the cgroup's memory limit is reserved for memory that Go does not track, such as socket
// buffers.
func SetRuntimeLimit(system fs.FS) {
	if os.Getenv("GOMEMLIMIT") != "" {
		return
	}
	if limit := cgroupLimit(system); limit < math.MaxInt64 {
		debug.SetMemoryLimit(limit / 10 * 9)
	}
}

// cgroupLimit returns the lowest memory limit, in bytes, of this process's cgroup and its ancestors, or
// [math.MaxInt64] if there is no limit.
func cgroupLimit(system fs.FS) int64 {
	limit := int64(math.MaxInt64)
	groups, _ := fs.ReadFile(system, "proc/self/cgroup") // Linux only
	for line := range strings.Lines(string(groups)) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3) // number:controllers:group
		if len(fields) < 3 {
			continue
		}
		root, files := "sys/fs/cgroup", []string{"memory.max", "memory.high"}
		if fields[1] != "" { // cgroup v1 has one hierarchy per controller
			if !slices.Contains(strings.Split(fields[1], ","), "memory") {
				continue
			}
			root, files = "sys/fs/cgroup/memory", []string{"memory.limit_in_bytes"}
		}
		// A container may see its cgroup's host path even though the cgroup is mounted as the root. In that
		// case, only the last iteration finds files.
		for group := path.Clean("/" + fields[2]); ; group = path.Dir(group) {
			for _, file := range files {
				text, _ := fs.ReadFile(system, path.Join(root, group, file))
				// The value "max" means unlimited; it fails to parse and is skipped.
				if n, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64); err == nil && n > 0 {
					limit = min(limit, n)
				}
			}
			if group == "/" {
				break
			}
		}
	}
	return limit
}
