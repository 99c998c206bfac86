package retry

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	// budgetWindow is the sliding window over which retries are compared with requests. It is tracked as two
	// halves, the current and the previous.
	budgetWindow = 10 * time.Second
	// FreeRetries is the number of retries allowed per window regardless of traffic, so that low-traffic
	// routes can retry too.
	FreeRetries = 10
	// budgetCells shards the counters to avoid cache line contention.
	budgetCells = 8
)

// budget limits a route's retries on this node to a percentage of its requests. If every backend fails, load
// grows by that percentage instead of multiplying by the number of attempts. A budget is safe for concurrent
// use and outlives generations.
type budget struct {
	born  time.Time
	half  time.Duration
	cells [budgetCells]struct {
		halves [2]atomic.Uint64 // half-window number in the high 32 bits, request count in the low 32
		_      [48]byte
	}

	// mu guards spent. A mutex suffices because retries are either rare or mostly denied.
	mu    sync.Mutex
	spent [2]struct{ half, retries uint32 }
}

func newBudget(now time.Time, window time.Duration) *budget {
	return &budget{born: now, half: window / 2}
}

// number returns the 1-based number of the half-window containing at. Zero marks an unused counter.
func (b *budget) number(at time.Time) uint32 { return uint32(at.Sub(b.born)/b.half) + 1 }

// addRequest counts a request. at must be recent.
func (b *budget) addRequest(cell uint32, at time.Time) {
	n := b.number(at)
	place := &b.cells[cell%budgetCells].halves[n%2]
	for {
		seen := place.Load()
		if uint32(seen>>32) == n {
			place.Add(1) // may count toward a later half if this one just ended
			return
		}
		if place.CompareAndSwap(seen, uint64(n)<<32|1) {
			return
		}
	}
}

// acquire consumes one retry from a budget of the given percentage. It reports false if the budget is
// exhausted.
func (b *budget) acquire(percent uint32, at time.Time) bool {
	n := b.number(at)
	b.mu.Lock()
	defer b.mu.Unlock()
	retries := uint64(0)
	for _, s := range b.spent {
		if s.half == n || s.half == n-1 {
			retries += uint64(s.retries)
		}
	}
	if (retries+1)*100 > FreeRetries*100+b.requests(n)*uint64(percent) {
		return false
	}
	s := &b.spent[n%2]
	if s.half != n {
		s.half, s.retries = n, 0
	}
	s.retries++
	return true
}

// requests returns the number of requests in half-windows n and n-1.
func (b *budget) requests(n uint32) (sum uint64) {
	for i := range b.cells {
		for j := range b.cells[i].halves {
			if seen := b.cells[i].halves[j].Load(); uint32(seen>>32) == n || uint32(seen>>32) == n-1 {
				sum += seen & (1<<32 - 1)
			}
		}
	}
	return sum
}
