package batch

import (
	"sync"
	"sync/atomic"
	"time"
)

// A miss is a batch that did not pay off. After freeMisses consecutive misses, writes begin to bypass the queue.
// At maxMisses, only one write in 256 is queued, to test whether batching pays off again.
const freeMisses, maxMisses = 2, 10

// queue collects a processor's next batch.
type queue struct {
	skip atomic.Int32 // number of writes that still bypass the queue

	// mu guards the fields below.
	mu     sync.Mutex
	batch  *group // nil if empty
	spare  *group
	size   float32 // moving average of the number of writes in a batch, counting misses as 0
	misses int     // recent batches that did not pay off
}

// group holds the writes of one batch. The first write belongs to the leader.
type group struct {
	n       int
	began   time.Time
	pending [MaxWrites]*Pending
	writes  [MaxWrites]*Transfer
}

// add adds p to the current batch. If that fills the batch, add removes it from the queue and returns it as
// full. first reports whether p is the batch's first write.
func (q *queue) add(p *Pending) (full *group, first bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	g := q.batch
	if g == nil {
		if g, q.spare = q.spare, nil; g == nil {
			g = new(group)
		}
		q.batch, g.began = g, time.Now()
	}
	g.pending[g.n], g.writes[g.n] = p, &p.Transfer
	if g.n++; g.n == MaxWrites {
		q.batch = nil
		return g, false
	}
	return nil, g.n == 1
}

// takeIfLedBy removes and returns the batch, or returns nil if leader's batch has already filled up.
func (q *queue) takeIfLedBy(leader *Pending) *group {
	q.mu.Lock()
	defer q.mu.Unlock()
	g := q.batch
	if g == nil || g.pending[0] != leader {
		return nil
	}
	q.batch = nil
	return g
}

// recycle keeps a submitted group for reuse. paidOff reports whether batching was worthwhile. Once the miss
// count exceeds freeMisses, each further miss doubles the number of writes that bypass the queue. recycle reports
// whether the recent batches were large.
func (q *queue) recycle(g *group, paidOff bool) (busy bool) {
	const weight = 1.0 / 8
	n := g.n
	g.n = 0
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.spare, q.size = g, q.size*(1-weight); paidOff {
		q.size += weight * float32(min(n, 2*busyWrites)) // a single burst is not load
		q.misses /= 2
		return q.size >= busyWrites
	}
	q.misses = min(q.misses+1, maxMisses)
	if q.misses > freeMisses {
		q.skip.Store(1 << (q.misses - freeMisses))
	}
	return false
}
