// Package ipset looks up IP addresses in large sets, such as published block lists. A range takes 8 bytes for
// IPv4 and 32 for IPv6, so 100,000 IPv4 networks need less than a megabyte and 17 comparisons per lookup.
//
// IPv4-mapped addresses (::ffff:192.0.2.1) are treated as IPv4.
package ipset

import (
	"cmp"
	"encoding/binary"
	"net/netip"
	"slices"
)

// Set is an immutable set of addresses. It is safe for concurrent use. The zero value is empty.
type Set struct {
	v4 []span[ip4]
	v6 []span[ip6]
}

// span is an inclusive address range.
type span[A address[A]] struct{ first, last A }

type address[A any] interface {
	comparable
	compare(A) int
	next() A // wraps around
}

type ip4 uint32

func (a ip4) compare(b ip4) int { return cmp.Compare(a, b) }

func (a ip4) next() ip4 { return a + 1 }

func (a ip4) address() netip.Addr {
	return netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, uint32(a))))
}

type ip6 struct{ high, low uint64 }

func (a ip6) compare(b ip6) int {
	return cmp.Or(cmp.Compare(a.high, b.high), cmp.Compare(a.low, b.low))
}

func (a ip6) next() ip6 {
	if a.low++; a.low == 0 {
		a.high++
	}
	return a
}

func (a ip6) address() netip.Addr {
	return netip.AddrFrom16([16]byte(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, a.high), a.low)))
}

func ip4Of(a netip.Addr) ip4 {
	bytes := a.As4()
	return ip4(binary.BigEndian.Uint32(bytes[:]))
}

func ip6Of(a netip.Addr) ip6 {
	bytes := a.As16()
	return ip6{binary.BigEndian.Uint64(bytes[:8]), binary.BigEndian.Uint64(bytes[8:])}
}

// Contains reports whether a is in the set, ignoring its zone. It returns false for the zero address.
func (s *Set) Contains(a netip.Addr) bool {
	switch a = a.Unmap(); {
	case a.Is4():
		return contains(s.v4, ip4Of(a))
	case a.Is6():
		return contains(s.v6, ip6Of(a))
	}
	return false
}

func contains[A address[A]](sorted []span[A], a A) bool {
	after, found := slices.BinarySearchFunc(sorted, a, func(s span[A], a A) int { return s.first.compare(a) })
	return found || after > 0 && a.compare(sorted[after-1].last) <= 0
}

// Len returns the number of ranges after merging.
func (s *Set) Len() int { return len(s.v4) + len(s.v6) }

// Equal reports whether both sets contain the same addresses.
func (s *Set) Equal(t *Set) bool {
	return s == t || slices.Equal(s.v4, t.v4) && slices.Equal(s.v6, t.v6)
}

// add adds a range. Both addresses must be unmapped and of the same family.
func (s *Set) add(first, last netip.Addr) {
	if first.Is4() {
		s.v4 = append(s.v4, span[ip4]{ip4Of(first), ip4Of(last)})
	} else {
		s.v6 = append(s.v6, span[ip6]{ip6Of(first), ip6Of(last)})
	}
}

// finish prepares the set for lookups.
func (s *Set) finish() { s.v4, s.v6 = merged(s.v4), merged(s.v6) }

// merged sorts ranges and merges overlapping or adjacent ones.
func merged[A address[A]](all []span[A]) []span[A] {
	slices.SortFunc(all, func(a, b span[A]) int { return a.first.compare(b.first) })
	out := all[:0]
	for _, s := range all {
		if len(out) > 0 {
			if before := &out[len(out)-1]; s.first.compare(before.last) <= 0 || s.first == before.last.next() {
				if s.last.compare(before.last) > 0 {
					before.last = s.last
				}
				continue
			}
		}
		out = append(out, s)
	}
	return slices.Clip(out)
}
