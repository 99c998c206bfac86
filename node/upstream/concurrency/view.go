package concurrency

import (
	"slices"
	"time"
)

// Members is the cluster as this node sees it.
type Members struct {
	// Live lists the running nodes. It may omit this node.
	Live []string
	// Failed lists the nodes that disappeared without leaving. They may still be serving behind a partition.
	Failed []string
	// Complete is false while a starting node has not yet learned about its peers.
	Complete bool
}

// view is this node's current view of the cluster membership; see Members.
type view struct {
	live     []string             // sorted, including this node
	failed   map[string]time.Time // when each node was first listed
	complete bool
}

func (v *view) set(self string, m Members, now time.Time) {
	v.live = append(slices.Clone(m.Live), self)
	slices.Sort(v.live)
	v.live, v.complete = slices.Compact(v.live), m.Complete
	failed := make(map[string]time.Time, len(m.Failed))
	for _, name := range m.Failed {
		if v.isLive(name) {
			continue
		}
		failed[name] = now
		if since, known := v.failed[name]; known {
			failed[name] = since
		}
	}
	v.failed = failed
}

func (v *view) isLive(name string) bool {
	_, found := slices.BinarySearch(v.live, name)
	return found
}

func (v *view) has(name string) bool {
	_, failed := v.failed[name]
	return failed || v.isLive(name)
}

// interval returns the time between reports. It grows with the cluster, so that the coordinator receives at most about
// 1,000 reports per second.
func (v *view) interval() time.Duration {
	return min(max(50*time.Millisecond, time.Duration(len(v.live))*time.Millisecond), time.Second)
}

func (v *view) silence() time.Duration { return silenceTimeout + v.interval() }
