package balance

import "math"

const (
	// maxFlat is the maximum number of members that a Rendezvous compares directly. Larger sets are divided into
	// buckets, so crossing this threshold remaps nearly every hash.
	maxFlat = 128
	buckets = 64
)

// Rendezvous maps hashes to members consistently, by weighted rendezvous hashing. Unlike a [Table], it is built in
// linear time, which suits members that change often. A lookup compares up to a few hundred members.
type Rendezvous struct {
	top     []contender   // the members, or the buckets
	buckets [][]contender // nil for up to maxFlat members
}

type contender struct {
	key    uint64
	weight float64
	index  int
}

// NewRendezvous returns a Rendezvous over members, which it does not retain.
func NewRendezvous(members []Member) *Rendezvous {
	r := &Rendezvous{}
	if len(members) <= maxFlat {
		for i, m := range members {
			r.top = append(r.top, contender{m.Key, float64(m.Weight), i})
		}
		return r
	}
	r.top, r.buckets = make([]contender, buckets), make([][]contender, buckets)
	for i := range r.top {
		r.top[i] = contender{key: mix(uint64(i) + 1), index: i}
		r.buckets[i] = make([]contender, 0, len(members)/buckets*5/4)
	}
	for i, m := range members {
		b := m.Key % buckets
		r.top[b].weight += float64(m.Weight)
		r.buckets[b] = append(r.buckets[b], contender{m.Key, float64(m.Weight), i})
	}
	return r
}

// At returns the member index for h, or -1 if all weights are 0. It is safe for concurrent use.
func (r *Rendezvous) At(h uint64) int {
	i := winner(r.top, h)
	if r.buckets == nil || i < 0 {
		return i
	}
	return winner(r.buckets[i], h)
}

// winner returns the index of the contender with the lowest exponentially distributed score.
func winner(all []contender, h uint64) int {
	best, index := math.Inf(1), -1
	for _, c := range all {
		u := float64(mix(h^c.key)>>11) / (1 << 53)
		if c.weight == 0 || u >= best*c.weight { // -log(1-u) ≥ u, so most contenders need no logarithm
			continue
		}
		if score := -math.Log1p(-u) / c.weight; score < best {
			best, index = score, c.index
		}
	}
	return index
}
