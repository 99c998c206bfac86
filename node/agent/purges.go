package agent

import (
	"bytes"
	"maps"
	"strings"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// purgePrefix is the key prefix of the latest purges among the issued entries.
const purgePrefix = "purge/"

// usePurges applies the purges that are not in before. If the node has missed any, it purges everything.
func (a *Agent) usePurges(before map[string][]byte) error {
	added := maps.Clone(a.issued.entries)
	maps.DeleteFunc(added, func(key string, value []byte) bool { return bytes.Equal(before[key], value) })
	var purges []*fleetv1.Purge
	var last uint64
	err := decodeIssued(added, purgePrefix, func(m *fleetv1.Purge) {
		purges, last = append(purges, m), max(last, m.GetSequence())
	})
	if err != nil || last != a.issued.lastPurge+uint64(len(purges)) {
		purges = []*fleetv1.Purge{{}}
	}
	a.issued.lastPurge = last
	a.options.Node.Purge(purges...)
	return err
}

// onlyPurgesDiffer reports whether two sets of issued entries are equal apart from purges.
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
