package vote

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"slices"
)

// Members is the set of nodes from which probers are chosen by rendezvous hashing. When a member leaves, each of
// its health checks passes to the next-ranked member, and no other checks are reassigned. The hash must be
// stable across versions. The zero value is empty.
type Members struct {
	names []string // sorted
	seeds []uint64 // name hashes, parallel to names
}

// NewMembers returns a set of the given names, which may be unsorted and contain duplicates. It does not
// retain the slice.
func NewMembers(names []string) Members {
	m := Members{names: slices.Compact(slices.Sorted(slices.Values(names)))}
	m.seeds = make([]uint64, len(m.names))
	for i, name := range m.names {
		sum := sha256.Sum256([]byte(name))
		m.seeds[i] = binary.BigEndian.Uint64(sum[:])
	}
	return m
}

// Len returns the number of members.
func (m Members) Len() int { return len(m.names) }

// Has reports whether name is a member.
func (m Members) Has(name string) bool {
	_, known := slices.BinarySearch(m.names, name)
	return known
}

// Equal reports whether m and other have the same members.
func (m Members) Equal(other Members) bool { return slices.Equal(m.names, other.names) }

// First returns the n members that rank highest for key, or all members if there are fewer.
func (m Members) First(key Key, n int) []string {
	type ranked struct {
		name  string
		score uint64
	}
	first := make([]ranked, 0, n+1)
	for i, name := range m.names {
		r := ranked{name, score(key, m.seeds[i])}
		at, _ := slices.BinarySearchFunc(first, r, func(a, b ranked) int {
			return cmp.Or(cmp.Compare(b.score, a.score), cmp.Compare(a.name, b.name))
		})
		if at < n {
			first = slices.Insert(first, at, r)
			first = first[:min(len(first), n)]
		}
	}
	names := make([]string, len(first))
	for i, r := range first {
		names[i] = r.name
	}
	return names
}

// Rank returns the rank of name for key; the highest is 0. If name is not a member, known is false.
func (m Members) Rank(key Key, name string) (rank int, known bool) {
	at, known := slices.BinarySearch(m.names, name)
	if !known {
		return 0, false
	}
	own := score(key, m.seeds[at])
	for i, seed := range m.seeds {
		if s := score(key, seed); s > own || s == own && i < at {
			rank++
		}
	}
	return rank, true
}

// score ranks a member for a key. Higher scores rank first.
func score(key Key, seed uint64) uint64 {
	return mix(mix(seed^binary.BigEndian.Uint64(key[:8])) + binary.BigEndian.Uint64(key[8:]))
}

// mix is the MurmurHash3 finalizer.
func mix(x uint64) uint64 {
	x ^= x >> 33
	x *= 0xff51afd7ed558ccd
	x ^= x >> 33
	x *= 0xc4ceb9fe1a85ec53
	return x ^ x>>33
}
