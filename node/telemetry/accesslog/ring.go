package accesslog

import "sync/atomic"

const (
	blockSize = 64 // cache line size in bytes
	// closedBit is set in ring.head after close. Positions would take centuries to reach it at a hundred
	// million entries per second.
	closedBit = 1 << 63
	// skipFlag marks blocks at the end of the ring that were skipped because a record did not fit.
	skipFlag = 1 << 31
)

// ring is a lock-free multi-producer, single-consumer queue of lines. A producer reserves consecutive blocks, fills
// them and commits them. The consumer reads in reservation order, so a producer suspended before its commit
// delays the consumer, but delays other producers only once the ring is full.
//
// Positions are block numbers that never wrap around.
type ring struct {
	head atomic.Uint64 // next position to reserve; advanced by producers
	_    [blockSize - 8]byte
	tail atomic.Uint64 // first position in use; advanced by the consumer
	_    [blockSize - 8]byte
	read uint64 // next position to read; private to the consumer
	_    [blockSize - 8]byte

	// states has one element per block. The element for a committed record's first block holds the record's
	// length in bytes; all others are 0.
	states []atomic.Uint32
	data   []byte
	mask   uint64
}

// init initializes the ring. blocks must be a power of two.
func (r *ring) init(blocks int) {
	r.states, r.data, r.mask = make([]atomic.Uint32, blocks), make([]byte, blocks*blockSize), uint64(blocks-1)
}

func blocksFor(bytes int) uint64 { return uint64(bytes+blockSize-1) / blockSize }

// reserve reserves consecutive blocks. halfFull reports whether more than half of the ring is in use
// afterwards. ok is false if there is not enough space or the ring is closed.
func (r *ring) reserve(blocks uint64) (at uint64, halfFull, ok bool) {
	size := uint64(len(r.states))
	for {
		head := r.head.Load()
		if head&closedBit != 0 {
			return 0, false, false
		}
		skip := uint64(0)
		if left := size - head&r.mask; left < blocks {
			skip = left
		}
		end := head + skip + blocks
		// The tail is loaded after the head. If other producers and the consumer have advanced in between,
		// the tail may be past end, making used negative. In that case the CompareAndSwap fails.
		used := int64(end - r.tail.Load())
		if used > int64(size) {
			return 0, false, false
		}
		if r.head.CompareAndSwap(head, end) {
			if skip > 0 {
				r.states[head&r.mask].Store(uint32(skip*blockSize) | skipFlag)
			}
			return head + skip, used > int64(size/2), true
		}
	}
}

// commit copies a non-empty record to the blocks that were reserved for it, and makes it visible to the consumer.
func (r *ring) commit(at uint64, record []byte) {
	copy(r.data[(at&r.mask)*blockSize:], record)
	r.states[at&r.mask].Store(uint32(len(record)))
}

// close prevents further reservations. Reserved records can still be committed.
func (r *ring) close() { r.head.Or(closedBit) }

// reserved returns the end of the last reservation.
func (r *ring) reserved() uint64 { return r.head.Load() &^ closedBit }

// next consumes a record, which is valid until release. ok is false unless a record is committed.
func (r *ring) next() (record []byte, ok bool) {
	for {
		at := r.read & r.mask
		state := r.states[at].Load()
		if state == 0 {
			return nil, false
		}

		r.states[at].Store(0)
		size := int(state &^ skipFlag)
		r.read += blocksFor(size)
		if state&skipFlag == 0 {
			return r.data[at*blockSize:][:size], true
		}
	}
}

// release returns the blocks of all consumed records to the producers. Every producer reads the tail, so the
// consumer calls release once per batch.
func (r *ring) release() { r.tail.Store(r.read) }
