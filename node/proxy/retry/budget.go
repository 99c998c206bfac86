package retry

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	// budgetWindow is the period in which requests and retries are compared. It consists of two halves; the newer one is the
	// current one.
	budgetWindow = 10 * time.Second
	// FreeRetries are allowed in each window regardless of the number of requests. A route with a request a minute would have no
	// retries otherwise.
	FreeRetries = 10
	// budgetCells spreads the counters, so that processors do not share a cache line.
	budgetCells = 8
)

// budget limits the retries of a route on this node to a share of its requests. If every backend fails, the load on them grows by
// that share, and not with the number of attempts. Its methods may be called concurrently. It outlives generations.
type budget struct {
	born  time.Time
	half  time.Duration
	cells [budgetCells]struct {
		halves [2]atomic.Uint64 // 32 bits for the number of the half, 32 for the requests
		_      [48]byte
	}

	// mu guards spent. Retries are rare, or most are denied.
	mu    sync.Mutex
	spent [2]struct{ half, retries uint32 }
}

func newBudget(now time.Time, window time.Duration) *budget {
	return &budget{born: now, half: window / 2}
}

// number returns the number of the half at a time, from 1. Unused counters have 0.
func (b *budget) number(at time.Time) uint32 { return uint32(at.Sub(b.born)/b.half) + 1 }

// addRequest counts a request that began recently.
func (b *budget) addRequest(cell uint32, at time.Time) {
	n := b.number(at)
	place := &b.cells[cell%budgetCells].halves[n%2]
	for {
		seen := place.Load()
		if uint32(seen>>32) == n {
			place.Add(1) // if the half ends at this moment, the request counts for a later one
			return
		}
		if place.CompareAndSwap(seen, uint64(n)<<32|1) {
			return
		}
	}
}

// acquire takes a retry out of the budget, which is a percentage of the requests. It reports false if none is left.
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

// requests returns the number of requests in a half and the one before.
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
