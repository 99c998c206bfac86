package balance

import (
	"cmp"
	"slices"
)

// Member is a backend in a Table.
type Member struct {
	// Key is a hash of the backend's identity. The table is independent of member order.
	Key    uint64
	Weight uint32 // 0 excludes the member
}

// Table maps hashes to members consistently. It ignores eligibility: the caller retries with Rehash if a
// member is ineligible. A failure therefore moves only the failed member's hashes, which spread over the
// others and return when it recovers.
type Table struct {
	slots []uint32
	// ends[i] is the last hash of slots[i] on a ring. It is nil for Maglev, whose slots have equal width.
	ends []uint64
}

// At returns the member index for h, or -1 if all weights are 0. It is safe for concurrent use.
func (t *Table) At(h uint64) int {
	n := len(t.slots)
	if n == 0 {
		return -1
	}
	if t.ends == nil {
		return int(t.slots[below(h, n)])
	}
	i, _ := slices.BinarySearch(t.ends, h)
	if i == n {
		i = 0
	}
	return int(t.slots[i])
}

const (
	// slotsPerMember is the target number of Maglev table slots per member. It keeps the members' shares within
	// about 1% of each other and limits remapping when members change, without using too much memory per pool.
	slotsPerMember = 100
	// pointsPerMember is the average number of points per member on a hash ring. A member's share typically
	// deviates from its target by 6% (1/√points), and by about 20% in the worst case.
	pointsPerMember = 256
)

// sizes lists the Maglev table sizes. They are prime, so that every step size visits all slots. Switching to the
// next size, at 163 and 2,621 members, remaps nearly every hash. A single size would either cost small pools 1
// MiB or give large pools uneven shares.
var sizes = [...]int{16381, 262139, 1048573}

// NewMaglev returns a Maglev table (Eisenbud et al., NSDI 2016, section 3.4): members take turns claiming the
// next free slot in their permutation. Shares match the weights to within two slots, and each member gets at
// least one. Adding or removing a member moves a few hashes between the others.
func NewMaglev(members []Member) *Table {
	order, _ := sorted(members)
	if len(order) <= 1 {
		return trivial(order)
	}
	maxWeight := members[order[0]].Weight
	for _, i := range order {
		maxWeight = max(maxWeight, members[i].Weight)
	}
	size := sizes[len(sizes)-1]
	for _, s := range slices.Backward(sizes[:]) {
		if s >= len(order)*slotsPerMember {
			size = s
		}
	}
	t := &Table{slots: make([]uint32, size)}
	t.fill(members, order, maxWeight)
	return t
}

// trivial returns the table for the common case of at most one member.
func trivial(order []int) *Table {
	t := &Table{}
	for _, i := range order {
		t.slots = append(t.slots, uint32(i))
	}
	return t
}

// fill assigns the slots in rounds. A member of weight w claims a slot in w of every maxWeight rounds.
func (t *Table) fill(members []Member, order []int, maxWeight uint32) {
	n := uint64(len(t.slots))
	taken := make([]bool, n)
	next, credit := make([]uint64, len(order)), make([]uint64, len(order))
	for k, i := range order {
		next[k] = mix(members[i].Key) % n
		credit[k] = uint64(maxWeight - members[i].Weight) // enough for every member to take a slot in the first round
	}
	for left := n; ; {
		for k, i := range order {
			if credit[k] += uint64(members[i].Weight); credit[k] < uint64(maxWeight) {
				continue
			}
			credit[k] -= uint64(maxWeight)
			step := mix(members[i].Key+golden)%(n-1) + 1
			for taken[next[k]] {
				next[k] = (next[k] + step) % n
			}
			taken[next[k]], t.slots[next[k]] = true, uint32(i)
			if left--; left == 0 {
				return
			}
		}
	}
}

// NewRing returns a hash ring. Each member gets points in proportion to its weight, and a hash maps to the
// next point. With equal weights, adding or removing a member moves no hashes between the others. Shares are
// less even than with Maglev.
func NewRing(members []Member) *Table {
	order, total := sorted(members)
	if len(order) <= 1 {
		return trivial(order)
	}
	type point struct {
		at     uint64
		member uint32
	}
	var points []point
	for _, i := range order {
		n := max(1, pointsPerMember*uint64(members[i].Weight)*uint64(len(order))/total)
		for j := range n {
			points = append(points, point{mix(members[i].Key + (j+1)*golden), uint32(i)})
		}
	}
	slices.SortFunc(points, func(a, b point) int {
		return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(members[a.member].Key, members[b.member].Key))
	})
	t := &Table{slots: make([]uint32, len(points)), ends: make([]uint64, len(points))}
	for i, p := range points {
		t.slots[i], t.ends[i] = p.member, p.at
	}
	return t
}

// sorted returns the indices of the members with non-zero weight, sorted by Key, and their total weight.
func sorted(members []Member) (order []int, total uint64) {
	for i, m := range members {
		if m.Weight > 0 {
			order = append(order, i)
			total += uint64(m.Weight)
		}
	}
	slices.SortFunc(order, func(a, b int) int { return cmp.Compare(members[a].Key, members[b].Key) })
	return order, total
}
