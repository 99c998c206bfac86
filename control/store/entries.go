package store

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// Entry is a key-value pair of control plane state, such as an issued certificate. Entries are independent of
// revisions.
type Entry struct {
	// Key is a slash-separated path whose first element is the entry's kind.
	Key string
	// Value is never empty and must not be modified.
	Value []byte
	// Changed is the sequence number of the change that stored Value; see [EntrySet].
	Changed uint64
}

// EntrySet is a point-in-time view of all entries.
type EntrySet struct {
	// All is sorted by key. It is shared to keep reads cheap, and must not be modified.
	All []Entry
	// Epoch is the current epoch. Changes counts changes to entries, and is monotonic within an epoch.
	Epoch, Changes uint64
	removals       map[string]Removals
}

// Removals summarizes the removed entries of one kind.
type Removals struct {
	// Last is the sequence number of the latest removal, or zero.
	Last uint64
	// Count is the total number of removals.
	Count uint64
}

// Removals returns the removal summary for an entry kind. The kind is the first path element of an entry's key.
func (s EntrySet) Removals(kind string) Removals { return s.removals[kind] }

// LastChange returns the sequence number of an entry's latest change. For a missing entry, it returns the
// sequence number of the latest removal of an entry of the same kind.
func (s EntrySet) LastChange(key string) uint64 {
	if i, ok := entries(s.All).find(key); ok {
		return s.All[i].Changed
	}
	return s.removals[kindOf(key)].Last
}

// Entry limits. A write that exceeds them is rejected.
const (
	MaxEntryBytes   = 256 << 10
	maxEntryKey     = 512
	maxEntries      = 20_000
	maxEntriesBytes = 64 << 20 // total size of the values
)

// omittedPrefixes lists the key prefixes excluded from backups. By the time of a restore, the ACME server has
// discarded orders and challenges and would count requests for them as failures. A restore must not reinstate a
// rotated key. A rollout cannot resume because backups lack its staged content. Discovered endpoints would be
// out of date. The state of a restore concerns only the cluster that performed it.
var omittedPrefixes = []string{"challenge/", "acme/order/", "key/", rolloutPrefix, DiscoveredPrefix, RestorePrefix}

// RestorePrefix is the key prefix for the state of a restored cluster.
const RestorePrefix = "restore/"

// outOfServicePrefixes lists the key prefixes for backend drains, maintenance mode and services. These entries
// are restored only if the store was lost; otherwise, a missing entry means that an operator has removed it.
var outOfServicePrefixes = []string{"drained/", "maintenance/", ServicePrefix}

// Key prefixes for endpoint lists: service members, and lists discovered through Consul and Kubernetes.
const (
	ServicePrefix    = "service/"
	DiscoveredPrefix = "discovered/"
)

// rolloutPrefix is the key prefix for wave rollouts.
const rolloutPrefix = "rollout/"

// entries is sorted by key. It is copy-on-write, so readers and snapshots can share it.
type entries []Entry

func (all entries) find(key string) (int, bool) {
	return slices.BinarySearchFunc(all, key, func(e Entry, key string) int { return cmp.Compare(e.Key, key) })
}

func (all entries) value(key string) []byte {
	if i, ok := all.find(key); ok {
		return all[i].Value
	}
	return nil
}

// with returns a copy of all with next stored, or removed if its value is empty.
func (all entries) with(next Entry) entries {
	i, known := all.find(next.Key)
	end := i
	if known {
		end++
	}
	if len(next.Value) == 0 {
		return slices.Concat(all[:i], all[end:])
	}
	return slices.Concat(all[:i], entries{next}, all[end:])
}

// without returns the entries whose keys match none of the prefixes.
func (all entries) without(prefixes []string) entries {
	return slices.DeleteFunc(slices.Clone(all), func(e Entry) bool {
		return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(e.Key, prefix) })
	})
}

// kindOf returns the first element of a key.
func kindOf(key string) string {
	kind, _, _ := strings.Cut(key, "/")
	return kind
}

func (s *state) setRemovals(kind string, now Removals) {
	next := maps.Clone(s.entryRemovals)
	if next == nil {
		next = map[string]Removals{}
	}
	next[kind] = now
	s.entryRemovals = next
}

// addEntries copies the entries of s into next, overwriting duplicate keys. Team entries are not copied, because
// the routes in next were validated against the grants of the teams in next. See also [restoresLocalCA].
func (s *state) addEntries(next *state) {
	if s.entryChanges == 0 && next.entryChanges == 0 {
		return // a nonzero counter would make the snapshot unreadable by 0.1.0
	}
	next.entryChanges = max(s.entryChanges, next.entryChanges) + 1
	current := s.kept.without([]string{TeamPrefix})
	if restoresLocalCA(current.value(LocalCAEntry), next.kept.value(LocalCAEntry)) {
		current = current.with(Entry{Key: LocalCAEntry})
	}
	out := slices.Clone(current)
	for _, e := range next.kept {
		if _, known := current.find(e.Key); !known {
			e.Changed = next.entryChanges
			out = append(out, e)
		}
	}
	slices.SortFunc(out, func(a, b Entry) int { return cmp.Compare(a.Key, b.Key) })
	next.kept = out
	for kind, known := range s.entryRemovals {
		if known.Last > next.entryRemovals[kind].Last {
			next.setRemovals(kind, known)
		}
	}
}

func (all entries) size() (total int) {
	for _, e := range all {
		total += len(e.Value)
	}
	return total
}

func (e Entry) toProto() *storev1.Entry {
	return &storev1.Entry{Key: e.Key, Value: e.Value, Changed: e.Changed}
}

func entryFrom(m *storev1.Entry) (Entry, error) {
	e := Entry{Key: m.GetKey(), Value: m.GetValue(), Changed: m.GetChanged()}
	switch {
	case e.Key == "" || len(e.Key) > maxEntryKey:
		return Entry{}, fmt.Errorf("entry key must be 1 to %d bytes, got %d", maxEntryKey, len(e.Key))
	case len(e.Value) > MaxEntryBytes:
		return Entry{}, fmt.Errorf("entry %q is too large: %d KiB (limit %d KiB)", e.Key, len(e.Value)>>10, MaxEntryBytes>>10)
	}
	return e, nil
}

// putEntry stores or removes an entry if its value still matches the command's precondition.
func (s *state) putEntry(c *storev1.PutEntry) error {
	e, err := entryFrom(c.GetEntry())
	if err != nil {
		return err
	}
	e.Changed = s.entryChanges + 1
	current := s.kept.value(e.Key)
	if !bytes.Equal(c.GetReplaces(), entryDigest(current)) {
		return fmt.Errorf("%w: entry %q was changed concurrently", ErrConflict, e.Key)
	}
	next := s.kept.with(e)
	// A restore merges entries and can exceed the limits, so writes that do not grow the set are always
	// accepted.
	if len(next) > max(maxEntries, len(s.kept)) {
		return fmt.Errorf("too many entries (limit %d)", maxEntries)
	}
	if len(e.Value) > len(current) && next.size() > maxEntriesBytes {
		return fmt.Errorf("total size of stored entries exceeds %d MiB", maxEntriesBytes>>20)
	}
	if s.kept, s.entryChanges = next, e.Changed; len(e.Value) == 0 {
		kind := kindOf(e.Key)
		s.setRemovals(kind, Removals{e.Changed, s.entryRemovals[kind].Count + 1})
	}
	return nil
}

// entryDigest returns the SHA-256 hash of value, or nil if value is empty.
func entryDigest(value []byte) []byte {
	if len(value) == 0 {
		return nil
	}
	h := sha256.Sum256(value)
	return h[:]
}

// PutEntry sets the value for key; an empty value removes the entry. It is a compare-and-swap: it returns
// [ErrConflict] unless the current value is previous (nil for a new entry). It returns [ErrTooOld] if any
// control node lacks support for entries.
//
// Backups omit keys that start with "challenge/", "acme/order/", "key/", "rollout/", "discovered/" or
// "restore/".
func (s *Store) PutEntry(ctx context.Context, key string, value, previous []byte) error {
	m := &storev1.PutEntry{Entry: Entry{Key: key, Value: value}.toProto(), Replaces: entryDigest(previous)}
	if err := s.Replica.write(ctx, &storev1.Command{Action: &storev1.Command_PutEntry{PutEntry: m}}); err != nil {
		return fmt.Errorf("store entry %q: %w", key, err)
	}
	return nil
}

// Entry returns the value for key, or nil. The caller must not modify it.
func (s *Store) Entry(key string) []byte {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	return s.machine.state.kept.value(key)
}

// EntrySet returns all entries.
func (s *Store) EntrySet() EntrySet {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	state := s.machine.state
	return EntrySet{state.kept, state.epoch, state.entryChanges, state.entryRemovals}
}

// Entries returns the entries with the given key prefix, sorted by key. The caller must not modify them.
func (s *Store) Entries(prefix string) []Entry { return s.EntrySet().WithPrefix(prefix) }

// WithPrefix returns the entries with the given key prefix.
func (s EntrySet) WithPrefix(prefix string) []Entry {
	from, _ := entries(s.All).find(prefix)
	all := s.All[from:]
	end, _ := slices.BinarySearchFunc(all, prefix, func(e Entry, prefix string) int {
		if strings.HasPrefix(e.Key, prefix) {
			return -1
		}
		return 1
	})
	return all[:end:end]
}
