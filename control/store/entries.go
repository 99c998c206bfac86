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

// Entry is a value that controls store for their own work, such as an issued certificate. Entries belong to no revision.
type Entry struct {
	// Key is a path: its first part names the kind of entry.
	Key string
	// Value is never empty. Do not modify it.
	Value []byte
	// Changed is the number of the change that stored the value; see [EntrySet].
	Changed uint64
}

// EntrySet has all entries at one moment.
type EntrySet struct {
	// All is ordered by key. Do not modify it: it is shared, and therefore cheap to read after every change of the store.
	All []Entry
	// Changes is the number of changes to entries. It never falls, except in a new epoch.
	Epoch, Changes uint64
	removals       map[string]Removals
}

// Removals describes the removals of entries of one kind.
type Removals struct {
	// Last is the number of the change that was the last one; 0: there was none.
	Last uint64
	// Count is the number of all.
	Count uint64
}

// Removals returns the removals of a kind, which is the first part of a key.
func (s EntrySet) Removals(kind string) Removals { return s.removals[kind] }

// LastChange returns the number of the last change to an entry. For a removed one, it is that of the last removal of its kind.
func (s EntrySet) LastChange(key string) uint64 {
	if i, ok := entries(s.All).find(key); ok {
		return s.All[i].Changed
	}
	return s.removals[kindOf(key)].Last
}

// Limits of entries. A write that exceeds one is refused.
const (
	MaxEntryBytes   = 256 << 10
	maxEntryKey     = 512
	maxEntries      = 20_000
	maxEntriesBytes = 64 << 20 // of all values
)

// omittedPrefixes begin the keys of entries that backups omit. An authority no longer knows the order or the challenge
// after a restore, and would count every request about it as a failure. A backup must not bring back a replaced key, and does not have the
// content of a rollout.
var omittedPrefixes = []string{"challenge/", "acme/order/", "key/", rolloutPrefix}

// outOfServicePrefixes begin the keys of backend drains and maintenance. Only a lost store takes them from a backup:
// otherwise an operator has ended them since.
var outOfServicePrefixes = []string{"drained/", "maintenance/"}

// rolloutPrefix begins the keys of entries about rollouts in waves.
const rolloutPrefix = "rollout/"

// entries are sorted by key. The slice is replaced by each change, never modified, so that readers and snapshots share it.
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

// with returns the entries after next was stored; without a value, next is removed.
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

// without returns the entries whose key has none of the prefixes.
func (all entries) without(prefixes []string) entries {
	return slices.DeleteFunc(slices.Clone(all), func(e Entry) bool {
		return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(e.Key, prefix) })
	})
}

// kindOf returns the first part of a key.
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

// addEntries adds the entries of s to those of next, and replaces those with the same key.
func (s *state) addEntries(next *state) {
	if s.entryChanges == 0 && next.entryChanges == 0 {
		return // a counted change would make the snapshot unreadable for 0.1.0
	}
	next.entryChanges = max(s.entryChanges, next.entryChanges) + 1
	out := slices.Clone(s.kept)
	for _, e := range next.kept {
		if _, known := s.kept.find(e.Key); !known {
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
		return Entry{}, fmt.Errorf("the key of an entry has 1 to %d bytes, this one has %d", maxEntryKey, len(e.Key))
	case len(e.Value) > MaxEntryBytes:
		return Entry{}, fmt.Errorf("the entry %q has %d KiB, at most %d are stored", e.Key, len(e.Value)>>10, MaxEntryBytes>>10)
	}
	return e, nil
}

// putEntry stores or removes an entry if its current value is the one that the command expects.
func (s *state) putEntry(c *storev1.PutEntry) error {
	e, err := entryFrom(c.GetEntry())
	if err != nil {
		return err
	}
	e.Changed = s.entryChanges + 1
	current := s.kept.value(e.Key)
	if !bytes.Equal(c.GetReplaces(), entryDigest(current)) {
		return fmt.Errorf("%w: the entry %q was changed meanwhile", ErrConflict, e.Key)
	}
	next := s.kept.with(e)
	// The limits do not apply to a restored backup, whose entries are added to the current ones. Fewer or smaller ones are always stored.
	if len(next) > max(maxEntries, len(s.kept)) {
		return fmt.Errorf("no more than %d entries are stored", maxEntries)
	}
	if len(e.Value) > len(current) && next.size() > maxEntriesBytes {
		return fmt.Errorf("the entries have no more than %d MiB together", maxEntriesBytes>>20)
	}
	if s.kept, s.entryChanges = next, e.Changed; len(e.Value) == 0 {
		kind := kindOf(e.Key)
		s.setRemovals(kind, Removals{e.Changed, s.entryRemovals[kind].Count + 1})
	}
	return nil
}

// entryDigest returns the SHA-256 of a value, or nil if there is none.
func entryDigest(value []byte) []byte {
	if len(value) == 0 {
		return nil
	}
	h := sha256.Sum256(value)
	return h[:]
}

// PutEntry stores an entry, replacing the one with the same key. An empty value removes it. previous is the value that the caller
// has read, or nil if there was none: PutEntry fails with [ErrConflict] if the current value is another one. It fails with
// [ErrTooOld] while a control has a version without entries.
//
// Backups omit entries whose key begins with "challenge/", "acme/order/", "key/" or "rollout/".
func (s *Store) PutEntry(ctx context.Context, key string, value, previous []byte) error {
	m := &storev1.PutEntry{Entry: Entry{Key: key, Value: value}.toProto(), Replaces: entryDigest(previous)}
	if err := s.Replica.write(ctx, &storev1.Command{Action: &storev1.Command_PutEntry{PutEntry: m}}); err != nil {
		return fmt.Errorf("store the entry %q: %w", key, err)
	}
	return nil
}

// Entry returns the value of an entry, or nil. Do not modify it.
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

// Entries returns the entries whose key begins with prefix, ordered by key. Do not modify them.
func (s *Store) Entries(prefix string) []Entry { return s.EntrySet().WithPrefix(prefix) }

// WithPrefix returns the entries whose key begins with prefix.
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
