package ipset

import (
	"bytes"
	"cmp"
	"math/big"
	"net/netip"
	"slices"
	"strings"
)

// Of returns the set of the given networks, or nil if there are none.
func Of(networks []string) (*Set, error) {
	if len(networks) == 0 {
		return nil, nil
	}
	set, problems := Parse([]byte(strings.Join(networks, "\n")))
	return set, cmp.Or(problems...)
}

// Covers reports whether s contains every address of t. A nil set stands for all addresses.
func (s *Set) Covers(t *Set) bool {
	return s == nil || t != nil && covers(s.v4, t.v4) && covers(s.v6, t.v6)
}

func covers[A address[A]](wide, narrow []span[A]) bool {
	return !slices.ContainsFunc(narrow, func(n span[A]) bool {
		i, _ := slices.BinarySearchFunc(wide, n.last, func(s span[A], a A) int { return s.last.compare(a) })
		return i == len(wide) || wide[i].first.compare(n.first) > 0
	})
}

// Overlaps reports whether s and t have an address in common. A nil set stands for all addresses.
func (s *Set) Overlaps(t *Set) bool {
	return s == nil || t == nil || overlaps(s.v4, t.v4) || overlaps(s.v6, t.v6)
}

func overlaps[A address[A]](a, b []span[A]) bool {
	return slices.ContainsFunc(b, func(n span[A]) bool {
		i, _ := slices.BinarySearchFunc(a, n.first, func(s span[A], first A) int {
			return s.last.compare(first)
		})
		return i < len(a) && a[i].first.compare(n.last) <= 0
	})
}

// Size is a number of addresses, as a big-endian integer.
type Size [17]byte

// Compare returns -1, 0 or 1, like [cmp.Compare].
func (a Size) Compare(b Size) int { return bytes.Compare(a[:], b[:]) }

// Size returns the number of addresses in s. A nil set is larger than any other.
func (s *Set) Size() (size Size) {
	if s == nil {
		return Size{0xFF}
	}
	sum := new(big.Int)
	add := func(first, last netip.Addr) {
		sum.Add(sum, new(big.Int).SetBytes(last.AsSlice())).Sub(sum, new(big.Int).SetBytes(first.AsSlice()))
	}
	for _, r := range s.v4 {
		add(r.first.address(), r.last.address())
	}
	for _, r := range s.v6 {
		add(r.first.address(), r.last.address())
	}
	sum.Add(sum, big.NewInt(int64(s.Len()))).FillBytes(size[:])
	return size
}
