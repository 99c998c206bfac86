package bundle

import (
	"errors"
	"fmt"
	"slices"
)

// ErrWrongBase means that a delta does not apply to the given base. The sender must send the full bundle.
var ErrWrongBase = errors.New("delta base mismatch")

// Delta transforms a base bundle into a target. If Base is zero, it contains the full target.
type Delta struct {
	Base     Digest
	Removed  []Key
	Upserted []Resource
}

// Between returns the delta from base, which may be nil, to target.
func Between(base, target *Bundle) Delta {
	if base == nil {
		return Delta{Upserted: target.resources}
	}
	d := Delta{Base: base.digest}
	i, j := 0, 0
	for i < len(base.resources) || j < len(target.resources) {
		switch order := base.compareAt(i, target, j); {
		case order < 0:
			d.Removed = append(d.Removed, base.resources[i].Key)
			i++
		case order > 0:
			d.Upserted = append(d.Upserted, target.resources[j])
			j++
		default:
			if base.sums[i] != target.sums[j] {
				d.Upserted = append(d.Upserted, target.resources[j])
			}
			i, j = i+1, j+1
		}
	}
	return d
}

// compareAt compares the key at index i of b with the key at index j of other. An index at the end of its bundle
// sorts last.
func (b *Bundle) compareAt(i int, other *Bundle, j int) int {
	switch {
	case i == len(b.resources):
		return 1
	case j == len(other.resources):
		return -1
	}
	return b.resources[i].Key.compare(other.resources[j].Key)
}

// Apply returns the target bundle. It fails if the delta is malformed, and returns [ErrWrongBase] if base
// does not match. The caller must verify the result's digest.
func (d Delta) Apply(base *Bundle) (*Bundle, error) {
	if d.Base == (Digest{}) {
		if len(d.Removed) > 0 {
			return nil, fmt.Errorf("delta without a base removes %d resources", len(d.Removed))
		}
		return New(d.Upserted)
	}
	if base == nil || base.digest != d.Base {
		return nil, fmt.Errorf("%w: %s", ErrWrongBase, d.Base.Short())
	}
	upserted, err := New(d.Upserted)
	if err != nil {
		return nil, err
	}
	removed := clonePaced(d.Removed)
	sortPaced(removed, Key.compare)
	return base.merge(upserted, removed)
}

// ShareBodies returns a copy of b that shares the memory of unchanged resources with base.
func (b *Bundle) ShareBodies(base *Bundle) *Bundle {
	shared := &Bundle{resources: slices.Clone(b.resources), sums: b.sums, digest: b.digest}
	j := 0
	var pace Pace
	for i := range shared.resources {
		pace.Step()
		for base.compareAt(j, b, i) < 0 {
			j++
		}
		if base.compareAt(j, b, i) == 0 && base.sums[j] == b.sums[i] {
			shared.resources[i] = base.resources[j]
		}
	}
	return shared
}

// ApplyAll applies consecutive deltas to base in one pass. The caller must verify the result's digest.
func ApplyAll(base *Bundle, deltas []Delta) (*Bundle, error) {
	last := make(map[Key]*Resource) // nil if removed
	for _, d := range deltas {
		for _, key := range d.Removed {
			last[key] = nil
		}
		for i := range d.Upserted {
			last[d.Upserted[i].Key] = &d.Upserted[i]
		}
	}
	all := Delta{Base: base.digest}
	for key, r := range last {
		if r != nil {
			all.Upserted = append(all.Upserted, *r)
		} else if base.has(key) {
			all.Removed = append(all.Removed, key)
		}
	}
	return all.Apply(base)
}

func (b *Bundle) has(key Key) bool {
	_, ok := slices.BinarySearchFunc(b.resources, key, func(r Resource, key Key) int { return r.Key.compare(key) })
	return ok
}

// merge returns the result of applying upserted to b and deleting the keys in removed, which must be sorted.
// It does not rehash unchanged bodies.
func (b *Bundle) merge(upserted *Bundle, removed []Key) (*Bundle, error) {
	most := len(b.resources) + len(upserted.resources)
	m := &Bundle{resources: make([]Resource, 0, most), sums: make([]Sum, 0, most)}
	take := func(from *Bundle, at int) {
		m.resources, m.sums = append(m.resources, from.resources[at]), append(m.sums, from.sums[at])
	}
	i, j := 0, 0
	var pace Pace
	for i < len(b.resources) || j < len(upserted.resources) {
		pace.Step()
		order := b.compareAt(i, upserted, j)
		if order >= 0 {
			take(upserted, j)
			j++
		}
		if order > 0 {
			continue
		}
		gone := len(removed) > 0 && removed[0] == b.resources[i].Key
		if gone {
			removed = removed[1:]
		}
		if order < 0 && !gone {
			take(b, i)
		}
		i++
	}
	if len(removed) > 0 {
		return nil, fmt.Errorf("delta removes %s %.200q, which is not in its base", removed[0].Kind, removed[0].Name)
	}
	if err := m.finish(); err != nil {
		return nil, err
	}
	return m, nil
}
