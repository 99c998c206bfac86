package balance

// Weighted selects indices at random in proportion to their weights, in constant time (Vose's alias method).
// It is safe for concurrent use.
type Weighted struct {
	cells []alias
}

// alias is an entry in an alias method table. Each of the n entries is equally likely and is shared by at most
// two indices.
type alias struct {
	own   uint32 // index's share of the cell, in units of 2^-32; ignored if other == index
	index uint32
	other uint32
}

// NewWeighted returns a selector over weights, which it does not retain. Indices of weight 0 are never
// selected.
func NewWeighted(weights []uint32) *Weighted {
	w := &Weighted{}
	var total float64
	for i, weight := range weights {
		if weight > 0 {
			w.cells = append(w.cells, alias{index: uint32(i), other: uint32(i)})
			total += float64(weight)
		}
	}
	n := float64(len(w.cells))
	rest := make([]float64, len(w.cells)) // unassigned share of each index, in cells
	var small, large []int
	for k, c := range w.cells {
		rest[k] = float64(weights[c.index]) * n / total
		if rest[k] < 1 {
			small = append(small, k)
		} else {
			large = append(large, k)
		}
	}
	for len(small) > 0 && len(large) > 0 {
		s, l := small[len(small)-1], large[len(large)-1]
		small = small[:len(small)-1]
		w.cells[s].own, w.cells[s].other = uint32(rest[s]*(1<<32)), w.cells[l].index
		if rest[l] -= 1 - rest[s]; rest[l] < 1 {
			large, small = large[:len(large)-1], append(small, l)
		}
	}
	// The remaining shares fill their cells, up to rounding errors.
	return w
}

// Pick maps a random number to an index. It returns -1 if all weights are 0.
func (w *Weighted) Pick(random uint64) int {
	if len(w.cells) == 0 {
		return -1
	}
	c := &w.cells[below(random, len(w.cells))]
	if uint32(mix(random)) < c.own {
		return int(c.index)
	}
	return int(c.other)
}

// Two maps two random numbers to two distinct indices. Both are chosen by weight, but on a collision the
// second is redrawn uniformly. They are equal if only one weight is non-zero, and -1 if none is.
func (w *Weighted) Two(random, another uint64) (first, second int) {
	first, second = w.Pick(random), w.Pick(another)
	if first != second || len(w.cells) < 2 {
		return first, second
	}
	k := below(mix(another+golden), len(w.cells)-1)
	if second = int(w.cells[k].index); second == first {
		second = int(w.cells[len(w.cells)-1].index)
	}
	return first, second
}
