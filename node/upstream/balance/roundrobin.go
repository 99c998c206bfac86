package balance

import (
	"slices"
	"sync/atomic"
)

const (
	// maxSlots is the maximum length of a round-robin schedule, which limits its size to 256 KiB. Weights that
	// need more slots are scaled down.
	maxSlots = 1 << 16
	// slotsPerWeight limits the schedule of a small pool, so that memory use depends on the number of
	// backends rather than their weights. Weights up to 1000 stay exact for up to 64 backends.
	slotsPerWeight = 1 << 10
)

// RoundRobin implements smooth weighted round robin. It returns each index in proportion to its weight, with
// its turns evenly spaced. The schedule is precomputed, so a selection costs one atomic add.
//
// In any prefix of the schedule, each index is less than one turn away from its exact share.
type RoundRobin struct {
	schedule []uint32
	cursor   atomic.Uint64
}

// NewRoundRobin returns a round robin over weights, which it does not retain. Indices of weight 0 are never
// returned. Weights are reduced by their GCD. A schedule longer than 65,536 slots, or 1,024 slots per index, is
// scaled down; shares are then accurate to one slot, and each index keeps at least one slot. NewRoundRobin takes
// O(slots · log len(weights)) time.
func NewRoundRobin(weights []uint32) *RoundRobin {
	if only, ok := single(weights); ok { // fast path: most pools have one backend, and there may be many pools
		return &RoundRobin{schedule: []uint32{only}}
	}
	if !slices.ContainsFunc(weights, func(w uint32) bool { return w == 0 || w != weights[0] }) { // equal weights
		schedule := make([]uint32, len(weights))
		for i := range schedule {
			schedule[i] = uint32(i)
		}
		return &RoundRobin{schedule: schedule}
	}
	return &RoundRobin{schedule: spread(fit(weights))}
}

// newRoundRobin resumes at the previous schedule's position. Otherwise a pool that changes often would favor
// its first backend.
func newRoundRobin(c Candidates, previous Selector) Selector {
	r := NewRoundRobin(c.Weights)
	if p, ok := previous.(*RoundRobin); ok {
		r.cursor.Store(p.cursor.Load())
	}
	return r
}

// single returns the index of the only non-zero weight, if there is exactly one.
func single(weights []uint32) (index uint32, ok bool) {
	for i, w := range weights {
		if w == 0 {
			continue
		}
		if ok {
			return 0, false
		}
		index, ok = uint32(i), true
	}
	return index, ok
}

// Next returns the next index, or -1 if all weights are 0. It is safe for concurrent use.
func (r *RoundRobin) Next() int {
	switch n := uint64(len(r.schedule)); n {
	case 0:
		return -1
	case 1:
		return int(r.schedule[0])
	default:
		return int(r.schedule[(r.cursor.Add(1)-1)%n])
	}
}

// fit returns the number of slots for each weight: the weights divided by their GCD, scaled down if the
// schedule would be too long.
func fit(weights []uint32) []uint64 {
	slots := make([]uint64, len(weights))
	var divisor, sum, indices uint64
	for _, w := range weights {
		divisor = gcd(divisor, uint64(w))
		sum += uint64(w)
		if w > 0 {
			indices++
		}
	}
	if sum == 0 {
		return slots
	}
	for i, w := range weights {
		slots[i] = uint64(w) / divisor
	}
	sum /= divisor
	if limit := max(indices, min(indices*slotsPerWeight, maxSlots)); sum > limit {
		scale(slots, sum, limit)
	}
	return slots
}

// scale reduces slots, which add up to sum, to a total of about limit. Rounding errors are carried over to the
// next share, so that the total stays in proportion. Each index keeps at least one slot: a small weight must
// not act like weight 0.
func scale(slots []uint64, sum, limit uint64) {
	var carried uint64
	for i, s := range slots {
		if s == 0 {
			continue
		}
		// No overflow: s is below 2^32, and so is limit for any realistic number of weights.
		carried += s * limit
		slots[i] = max(1, carried/sum)
		carried %= sum
	}
}

func gcd(a, b uint64) uint64 {
	for b != 0 {
		a, b = b, a%b
	}
	return a
}

// spread returns a schedule in which each index's turns are evenly spaced. For an index with s of n slots,
// turn j belongs in the window from j·n/s to (j+1)·n/s, rounded outwards. Each slot goes to the open window
// that closes first. This satisfies all windows: earliest deadline first is optimal for unit jobs, and no
// range of slots is oversubscribed. Each index thus stays less than one turn away from its share.
//
// The usual algorithm adds every weight to a running score at each slot. It costs O(slots · weights), or a
// second per health change for a pool of a thousand backends.
func spread(slots []uint64) []uint32 {
	var n uint64
	for _, s := range slots {
		n += s
	}
	schedule := make([]uint32, 0, n)
	// Each index waits for the slot in which its next window opens. Waiting indices are chained through link:
	// opens[t] is 1 + the first index waiting for slot t, or 0.
	opens, link := make([]uint32, n), make([]uint32, len(slots))
	turn := make([]uint64, len(slots))
	var open windows
	for i, s := range slots {
		if s > 0 {
			open.push(window{closes: ceil(n, s), index: uint32(i)})
		}
	}
	for t := range n {
		for waiting := opens[t]; waiting != 0; waiting = link[waiting-1] {
			i := waiting - 1
			open.push(window{closes: ceil((turn[i]+1)*n, slots[i]), opened: t, index: i})
		}
		i := open.pop().index
		schedule = append(schedule, i)
		turn[i]++
		if turn[i] < slots[i] {
			// If the next window is already open, the index becomes eligible again at the next slot.
			at := max(t+1, turn[i]*n/slots[i])
			link[i], opens[at] = opens[at], i+1
		}
	}
	return schedule
}

func ceil(part, of uint64) uint64 { return (part + of - 1) / of }

// window is the range of slots in which an index's next turn must fall.
type window struct {
	opened, closes uint64
	index          uint32
}

// before orders windows by deadline, then narrowest first. A narrow window belongs to an index with a high
// weight, which would otherwise get two turns in a row. Remaining ties are broken by index.
func (w window) before(other window) bool {
	if w.closes != other.closes {
		return w.closes < other.closes
	}
	if w.opened != other.opened {
		return w.opened > other.opened
	}
	return w.index < other.index
}

// windows is a binary min-heap. container/heap would allocate for each window.
type windows []window

func (h *windows) push(w window) {
	s := append(*h, w)
	for i := len(s) - 1; i > 0; {
		parent := (i - 1) / 2
		if s[parent].before(s[i]) {
			break
		}
		s[parent], s[i] = s[i], s[parent]
		i = parent
	}
	*h = s
}

// pop removes and returns the window at the top of the heap.
func (h *windows) pop() window {
	s := *h
	first := s[0]
	last := len(s) - 1
	s[0] = s[last]
	s = s[:last]
	for i := 0; ; {
		child := 2*i + 1
		if child >= last {
			break
		}
		if right := child + 1; right < last && s[right].before(s[child]) {
			child = right
		}
		if s[i].before(s[child]) {
			break
		}
		s[i], s[child] = s[child], s[i]
		i = child
	}
	*h = s
	return first
}
