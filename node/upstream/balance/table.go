package balance

import (
	"cmp"
	"slices"
)

// Member is a backend in a Table.
type Member struct {
	// Key is a hash of the backend's identity. The table depends on the keys only, not on the order of the members.
	Key    uint64
	Weight uint32 // 0: not in the table
}

// Table maps every hash to a member, always to the same one. It does not know which members are eligible: if a member is not, the caller
// tries again with Rehash. So a failure moves no hashes of other members. The hashes of the failed member are spread over all others, and
// return to it later.
type Table struct {
	slots []uint32
	// ends[i] is the last hash of slots[i], on a ring. Nil means that all slots have the same width, as with Maglev.
	ends []uint64
}

// At returns the index of the member for h, or -1 if no member has a weight. It is safe for concurrent use.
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
	// slotsPerMember keeps the shares of a Maglev table within about 1 % of each other, and few hashes move between members that stay.
	// More slots would take more memory in each pool.
	slotsPerMember = 100
	// pointsPerMember does the same for a ring, less evenly. A share is typically 6 % off (one in the root of the points). The worst share
	// of 3 members was 15 % off, that of 100 members 21 %.
	pointsPerMember = 256
)

// sizes are primes, so that every step visits all slots. A change of size moves nearly every hash, which happens to a pool that grows beyond
// 163 or 2,621 members. A single size would take 1 MiB for every pool of two backends, or give uneven shares to large pools.
var sizes = [...]int{16381, 262139, 1048573}

// NewMaglev returns a Maglev table (Eisenbud et al., NSDI 2016, section 3.4): the members take turns, and each takes the next free slot of
// its own permutation. Shares follow the weights to within two slots, and each member has at least one. If members come or go, a few hashes
// move between the others.
func NewMaglev(members []Member) *Table {
	order, _ := sorted(members)
	if len(order) <= 1 {
		return trivial(order)
	}
	most := members[order[0]].Weight
	for _, i := range order {
		most = max(most, members[i].Weight)
	}
	size := sizes[len(sizes)-1]
	for _, s := range slices.Backward(sizes[:]) {
		if s >= len(order)*slotsPerMember {
			size = s
		}
	}
	t := &Table{slots: make([]uint32, size)}
	t.fill(members, order, most)
	return t
}

// trivial returns a table of one slot for at most one member. Most pools have one, and there can be very many pools.
func trivial(order []int) *Table {
	t := &Table{}
	for _, i := range order {
		t.slots = append(t.slots, uint32(i))
	}
	return t
}

// fill distributes the slots in rounds. A member of weight w takes a slot in w of most rounds.
func (t *Table) fill(members []Member, order []int, most uint32) {
	n := uint64(len(t.slots))
	taken := make([]bool, n)
	next, credit := make([]uint64, len(order)), make([]uint64, len(order))
	for k, i := range order {
		next[k] = mix(members[i].Key) % n
		credit[k] = uint64(most - members[i].Weight) // enough for every member to take a slot in the first round
	}
	for left := n; ; {
		for k, i := range order {
			if credit[k] += uint64(members[i].Weight); credit[k] < uint64(most) {
				continue
			}
			credit[k] -= uint64(most)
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

// NewRing returns a hash ring. Each member has points on it in proportion to its weight, and a hash belongs to the next point. With equal
// weights, no hash moves between the others if members come or go. Shares are less even than with Maglev.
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

// sorted returns the indices of the members with a weight, sorted by Key, and the sum of the weights.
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
