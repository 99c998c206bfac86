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

// ring is a lock-free multi-producer, single-consumer queue. A producer reserves consecutive blocks, fills
// them and commits them. The consumer reads in reservation order, so a producer suspended before its commit
// delays the consumer, but delays other producers only once the ring is full.
//
// Positions are block numbers that never wrap around.
type ring struct {
	head atomic.Uint64 // next position to reserve; advanced by producers
	_    [blockSize - 8]byte
	tail atomic.Uint64 // next position to read; advanced only by the consumer
	_    [blockSize - 8]byte

	// states has one element per block. The element for a committed record's first block holds the record's
	// length in blocks; all others are 0.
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
				r.states[head&r.mask].Store(uint32(skip) | skipFlag)
			}
			return head + skip, used > int64(size/2), true
		}
	}
}

// bytes returns the byte slice that backs the given reserved blocks.
func (r *ring) bytes(at, blocks uint64) []byte {
	begin, end := (at&r.mask)*blockSize, (at&r.mask+blocks)*blockSize
	return r.data[begin:end:end]
}

func (r *ring) commit(at, blocks uint64) { r.states[at&r.mask].Store(uint32(blocks)) }

// close prevents further reservations. Reserved records can still be committed.
func (r *ring) close() { r.head.Or(closedBit) }

// reserved returns the end of the last reservation.
func (r *ring) reserved() uint64 { return r.head.Load() &^ closedBit }

// next returns the record at the tail, valid until release. ok is false if there is none or it is not committed yet.
func (r *ring) next() (record []byte, ok bool) {
	tail := r.tail.Load()
	state := r.states[tail&r.mask].Load()
	if state&skipFlag != 0 {
		r.release()
		tail = r.tail.Load()
		state = r.states[tail&r.mask].Load()
	}
	if state == 0 {
		return nil, false
	}
	return r.bytes(tail, uint64(state)), true
}

// release returns the blocks of the current record to the producers.
func (r *ring) release() {
	tail := r.tail.Load()
	state := &r.states[tail&r.mask]
	blocks := state.Load() &^ skipFlag
	state.Store(0) // must precede the tail update, after which a producer may reuse the block
	r.tail.Store(tail + uint64(blocks))
}
