package balance

// Weighted selects indices at random, in proportion to their weights. A selection takes constant time (Walker's alias method, laid out as
// Vose does). It is safe for concurrent use.
type Weighted struct {
	cells []alias
}

// alias is one of n cells of equal width. It is divided between its own index and one other.
type alias struct {
	own   uint32 // width of the own part, in 2^-32 of the cell; without effect if other == index
	index uint32
	other uint32
}

// NewWeighted returns a selector for weights, which it does not keep. An index of weight 0 is never selected.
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
	rest := make([]float64, len(w.cells)) // the part of each share that is not placed yet, in cells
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

// Pick returns the index for a random number, or -1 if no weight is above 0.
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

// Two returns two different indices for two random numbers. The first is selected by weight. The second is selected by weight as well, but
// evenly if it would be the first again. Both are the same if only one index has a weight, and -1 if none has.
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
