package memory

import (
	"math"
	"runtime/debug"
	"testing"
	"testing/fstest"
)

func TestContainerMemoryLimit(t *testing.T) {
	const mib = 1 << 20
	for name, test := range map[string]struct {
		files map[string]string
		want  int64
	}{
		"a container": {map[string]string{
			"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": "268435456\n", "sys/fs/cgroup/memory.high": "max\n",
		}, 256 * mib},
		"a systemd unit, whose slice has a lower limit": {map[string]string{
			"proc/self/cgroup": "0::/system.slice/pyserve-node.service\n",
			"sys/fs/cgroup/system.slice/pyserve-node.service/memory.max": "536870912\n",
			"sys/fs/cgroup/system.slice/memory.high":                     "268435456\n",
		}, 256 * mib},
		"version 1, with the name of the group outside the container": {map[string]string{
			"proc/self/cgroup":                           "9:cpu,cpuacct:/kubepods/a\n8:memory:/kubepods/a\n0::/\n",
			"sys/fs/cgroup/memory/memory.limit_in_bytes": "268435456\n",
		}, 256 * mib},
		"no limit": {
			map[string]string{"proc/self/cgroup": "0::/a\n", "sys/fs/cgroup/a/memory.max": "max\n"}, math.MaxInt64,
		},
		"no control group": {nil, math.MaxInt64},
	} {
		t.Run(name, func(t *testing.T) {
			system := fstest.MapFS{}
			for file, text := range test.files {
				system[file] = &fstest.MapFile{Data: []byte(text)}
			}
			if got := cgroupLimit(system); got != test.want {
				t.Errorf("got %d, want %d", got, test.want)
			}
		})
	}
}

func TestGarbageCollectorKeepsMemoryLimit(t *testing.T) {
	before := debug.SetMemoryLimit(-1)
	defer debug.SetMemoryLimit(before)
	system := fstest.MapFS{
		"proc/self/cgroup":         &fstest.MapFile{Data: []byte("0::/\n")},
		"sys/fs/cgroup/memory.max": &fstest.MapFile{Data: []byte("1000000000\n")},
	}
	t.Setenv("GOMEMLIMIT", "2GiB")
	if SetRuntimeLimit(system); debug.SetMemoryLimit(-1) != before {
		t.Error("the limit of the environment was replaced")
	}
	t.Setenv("GOMEMLIMIT", "")
	if SetRuntimeLimit(system); debug.SetMemoryLimit(-1) != 900_000_000 {
		t.Errorf("the limit is %d", debug.SetMemoryLimit(-1))
	}
}
