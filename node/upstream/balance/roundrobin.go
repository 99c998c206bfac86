package balance

import "sync/atomic"

const (
	// maxSlots limits the length of a schedule to 256 KiB of memory. Larger weights are scaled down.
	maxSlots = 1 << 16
	// slotsPerWeight limits the schedule of a small pool, so that its memory depends on the number of backends and not on the weights in the
	// document. Weights up to 1000 stay exact for up to 64 backends.
	slotsPerWeight = 1 << 10
)

// RoundRobin is a smooth weighted round robin. It returns each index in proportion to its weight, and spreads the turns of an index evenly.
// The schedule is computed once, so a selection costs one atomic addition.
//
// From the start of a schedule on, every index is always less than one turn away from its exact share.
type RoundRobin struct {
	schedule []uint32
	cursor   atomic.Uint64
}

// NewRoundRobin returns a round robin for weights, which it does not keep. An index of weight 0 is never returned. The schedule holds each
// index as many times as its weight, divided by the common divisor of all weights. A schedule of more than 65,536 slots, or 1,024 for each
// weight, is scaled down: shares are then exact to one slot, and each index keeps at least one. It takes O(slots · log len(weights)).
func NewRoundRobin(weights []uint32) *RoundRobin {
	if only, ok := single(weights); ok { // a shortcut, as most pools have one backend and there can be very many pools
		return &RoundRobin{schedule: []uint32{only}}
	}
	return &RoundRobin{schedule: spread(fit(weights))}
}

// newRoundRobin continues at the position of the previous schedule. Otherwise every new schedule would begin with the same backend, and a
// pool that changes often would favor it.
func newRoundRobin(c Candidates, previous Selector) Selector {
	r := NewRoundRobin(c.Weights)
	if p, ok := previous.(*RoundRobin); ok {
		r.cursor.Store(p.cursor.Load())
	}
	return r
}

// single returns the index with a weight if there is exactly one.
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

// Next returns the index for the next request, or -1 if no weight is above 0. It is safe for concurrent use.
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

// fit returns the number of slots for each weight: the weights divided by their common divisor, scaled down if the schedule would be too
// long.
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
	if most := max(indices, min(indices*slotsPerWeight, maxSlots)); sum > most {
		scale(slots, sum, most)
	}
	return slots
}

// scale reduces slots, which add up to sum, to a total of about most. Rounding errors are carried over to the next share, so that the total
// stays in proportion. Each index keeps at least one slot: a small weight must not act like weight 0.
func scale(slots []uint64, sum, most uint64) {
	var carried uint64
	for i, s := range slots {
		if s == 0 {
			continue
		}
		// No overflow: s is below 2^32, and so is most unless there are that many weights.
		carried += s * most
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

// spread returns a schedule with the turns of each index spread evenly. For an index with s of n slots, turn j belongs in the window from
// j·n/s to (j+1)·n/s, rounded outwards. Every slot goes to the open window that closes first. That meets all windows: earliest deadline first
// is optimal for unit jobs, and the windows within any range of slots never need more slots than it has. An index that gets a slot in each
// of its windows is always less than one turn away from its share.
//
// The usual method adds every weight to a running score at each slot. It costs O(slots · weights): a second for a pool of a thousand, at
// every change of health.
func spread(slots []uint64) []uint32 {
	var n uint64
	for _, s := range slots {
		n += s
	}
	schedule := make([]uint32, 0, n)
	// Each index waits for the slot in which its next window opens. The waiting indices form linked lists with one link for each index:
	// opens[t] is 1 + the first index that waits for slot t, or 0.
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
			// A window that is open already can get the next slot at the earliest.
			at := max(t+1, turn[i]*n/slots[i])
			link[i], opens[at] = opens[at], i+1
		}
	}
	return schedule
}

func ceil(part, of uint64) uint64 { return (part + of - 1) / of }

// window is the range of slots in which an index must have its next turn.
type window struct {
	opened, closes uint64
	index          uint32
}

// before sorts windows by their end, and equal ones by width. A narrow window belongs to a heavy index, whose next window opens soon: if it
// waited, the index would take two turns in a row. The index comes last, so that the schedule is deterministic.
func (w window) before(other window) bool {
	if w.closes != other.closes {
		return w.closes < other.closes
	}
	if w.opened != other.opened {
		return w.opened > other.opened
	}
	return w.index < other.index
}

// windows is a binary heap, with the next window to serve on top. container/heap would allocate for each window.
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

// pop removes the top.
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
