package agent

import (
	"bytes"
	"maps"
	"strings"
	"time"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// purgePrefix is the key prefix of recent cache purges in the issued state that the control node sends.
const purgePrefix = "purge/"

// reportedPurges is the number of purges whose results the node reports.
const reportedPurges = 64

// usePurges applies the cache purges that are not in before. If the node has missed a purge, it purges the
// entire cache.
func (a *Agent) usePurges(before map[string][]byte, saved bool) error {
	added := maps.Clone(a.issued.entries)
	maps.DeleteFunc(added, func(key string, value []byte) bool { return bytes.Equal(before[key], value) })
	var purges []*fleetv1.Purge
	var last uint64
	err := decodeIssued(added, purgePrefix, func(m *fleetv1.Purge) {
		purges, last = append(purges, m), max(last, m.GetSequence())
	})
	a.options.Node.PurgeSites(purges, saved)
	if err != nil || last != a.issued.lastPurge+uint64(len(purges)) {
		purges = []*fleetv1.Purge{{}}
	}
	a.issued.lastPurge = last
	counts := map[uint64]uint64{} // a new map, since a status in flight may share the old one
	maps.Copy(counts, a.issued.purged)
	for i, n := range a.options.Node.Purge(purges...) {
		counts[purges[i].GetSequence()] = n
	}
	maps.DeleteFunc(counts, func(sequence, _ uint64) bool { return sequence == 0 || last-sequence >= reportedPurges })
	a.issued.purged = counts
	return err
}

// onlyPurgesDiffer reports whether two versions of the issued state differ in their cache purges and in nothing
// else.
func onlyPurgesDiffer(before, next map[string][]byte) bool {
	for _, entries := range []map[string][]byte{before, next} {
		for key := range entries {
			if !strings.HasPrefix(key, purgePrefix) && !bytes.Equal(before[key], next[key]) {
				return false
			}
		}
	}
	return changed(before, next, purgePrefix)
}

const (
	// catchUpTimeout limits the suspension of the cache while the node waits for missed purges.
	catchUpTimeout = 30 * time.Second
	// isolationDelay is how long the node must be disconnected before suspendIfIsolated suspends the cache. It
	// exceeds the time gossip takes to detect a failed control node.
	isolationDelay = 15 * time.Second
)

// awaitPurges suspends the cache until the node's issued state, which includes cache purges, reaches version.
// version may be nil.
func (a *Agent) awaitPurges(version *fleetv1.IssuedVersion) {
	if a.issued.awaited = version; !a.resumeIfCaughtUp() {
		a.options.Node.SuspendCache(catchUpTimeout)
	}
}

func (a *Agent) resumeIfCaughtUp() bool {
	has, want := a.issued.version, a.issued.awaited
	if want.GetNumber() > 0 && (has.GetEpoch() < want.GetEpoch() ||
		has.GetEpoch() == want.GetEpoch() && has.GetNumber() < want.GetNumber()) {
		return false
	}
	a.issued.awaited = nil
	a.options.Node.ResumeCache()
	return true
}

// suspendIfIsolated suspends the cache if a control node is running but unreachable, because it may be
// accepting purges. While all control nodes are down there are no purges, and the cache keeps working.
func (a *Agent) suspendIfIsolated() {
	if a.options.ControlAlive == nil || !a.options.ControlAlive() {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.disconnectedSince.IsZero() && a.options.Now().Sub(a.disconnectedSince) > isolationDelay {
		a.options.Node.SuspendCache(catchUpTimeout)
	}
}
