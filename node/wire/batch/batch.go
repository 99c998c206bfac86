// Package batch combines the socket writes of concurrent goroutines into one system call. It also submits the reads and
// writes that an event loop has collected.
//
// A write usually wakes another process, and the kernel may switch to that process when the call returns. One call
// for many writes saves those context switches and keeps the network stack in the CPU's caches.
//
// The package has no goroutines. The first writer on a processor becomes the leader: it yields, so that the other
// runnable goroutines can add their writes, and then submits them all. If yielding does not pay off, because the node
// is idle or busy with long computations, writers bypass the queue for a while.
package batch

import (
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	// MaxSize is the size in bytes of the largest write that is batched. Larger writes are more likely to be
	// partial, and their data would be evicted from the CPU cache while queued.
	MaxSize = 20 << 10
	// A batch is submitted as soon as it has MaxWrites writes, which bounds the delay of its first write.
	MaxWrites = 64

	// Batching is worthwhile if a batch has at least minWrites writes that arrived at most maxGap apart on
	// average.
	minWrites = 2
	maxGap    = 100 * time.Microsecond
	// The process is busy while the recent batches of a processor have at least busyWrites writes on average.
	busyWrites = 3
)

// Batcher batches writes to non-blocking sockets. It is safe for concurrent use. A nil Batcher batches nothing.
type Batcher struct {
	always  bool
	queues  sync.Pool // of *queue; used as processor-local storage
	pending sync.Pool // of *Pending
	kernel  kernel

	busy            atomic.Bool
	batches, writes atomic.Uint64
}

// Transfer holds the arguments and the result of a read or write on a socket.
type Transfer struct {
	FD    int
	Data  []byte // not empty
	N     int
	Errno syscall.Errno
}

// opcode is the direction of a Transfer, as in linux/aio_abi.h.
type opcode uint16

const opRead, opWrite opcode = 0, 1

// Pending is a write that was accepted by [Batcher.Start].
type Pending struct {
	Transfer
	short func()
	state atomic.Uint32
	done  chan struct{} // signaled if the state was awaited; capacity 1
}

// Values of Pending.state.
const (
	finished = iota
	queued
	awaited
)

// Start adds a write to a batch, or returns nil if the caller should write directly. fd must stay open, and data
// must not be modified, until [Batcher.Wait] returns. If the write fails or is incomplete, the callback short,
// if non-nil, is called before Wait returns, either by Start or by another goroutine. short must not block.
func (b *Batcher) Start(fd uintptr, data []byte, short func()) *Pending {
	if b == nil || len(data) == 0 || len(data) > MaxSize {
		return nil
	}
	q := b.queues.Get().(*queue)
	b.queues.Put(q)
	if q.skip.Load() > 0 {
		q.skip.Add(-1)
		return nil
	}
	if !b.kernel.usable() {
		return nil
	}
	p := b.pending.Get().(*Pending)
	p.FD, p.Data, p.short = int(fd), data, short
	p.state.Store(queued)
	g, leads := q.add(p)
	if leads {
		runtime.Gosched()
		g = q.takeIfLedBy(p)
	}
	if g != nil {
		paidOff := b.always || g.n >= minWrites && time.Since(g.began) <= time.Duration(g.n)*maxGap
		b.flush(g)
		if busy := q.recycle(g, paidOff); busy != b.busy.Load() {
			b.busy.Store(busy)
		}
	}
	return p
}

// Wait waits until p has been submitted and returns its result. p must not be used afterwards.
func (b *Batcher) Wait(p *Pending) (int, syscall.Errno) {
	if p.state.CompareAndSwap(queued, awaited) {
		<-p.done
	}
	n, errno := p.N, p.Errno
	p.Data, p.short = nil, nil
	b.pending.Put(p)
	return n, errno
}

// Submit performs up to MaxWrites writes now, in order.
func (b *Batcher) Submit(writes []*Transfer) {
	done := 0
	if b != nil && (len(writes) > 1 || b.always && len(writes) == 1) {
		if done = b.kernel.submit(opWrite, writes); done > 0 {
			b.batches.Add(1)
			b.writes.Add(uint64(done))
		}
	}
	for _, w := range writes[done:] {
		w.N, w.Errno = transferOne(opWrite, w)
	}
}

// SubmitReads performs up to MaxWrites reads now.
func (b *Batcher) SubmitReads(reads []*Transfer) {
	done := 0
	if b != nil && len(reads) > 1 {
		done = b.kernel.submit(opRead, reads)
	}
	for _, r := range reads[done:] {
		r.N, r.Errno = transferOne(opRead, r)
	}
}

// Busy reports whether recent calls of Start have formed large batches.
func (b *Batcher) Busy() bool { return b.Usable() && b.busy.Load() }

// Usable reports whether b is non-nil, and has neither failed nor been closed.
func (b *Batcher) Usable() bool { return b != nil && b.kernel.usable() }

// Totals returns the number of batches submitted so far and the number of writes in them.
func (b *Batcher) Totals() (batches, writes uint64) {
	if b == nil {
		return 0, 0
	}
	return b.batches.Load(), b.writes.Load()
}

func (b *Batcher) flush(g *group) {
	b.Submit(g.writes[:g.n])
	for _, p := range g.pending[:g.n] {
		if p.short != nil && p.N < len(p.Data) {
			p.short()
		}
		if p.state.Swap(finished) == awaited {
			p.done <- struct{}{}
		}
	}
}
