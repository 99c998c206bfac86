package cache

import (
	"bytes"
	"io"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pyserve/pyserve/node/filter"
)

// A body is the data of a response. It is charged to the store for as long as an entry or a request refers to
// it, so slow clients cannot hold memory beyond the store's limit.
type body struct {
	store   *Store
	refs    atomic.Int32
	charged atomic.Int64
	data    []byte // constant once the body is complete

	mu       sync.Mutex // guards variants, and is held while one is created
	variants []variant
}

// variant is a compressed form of a body.
type variant struct {
	name string
	data []byte
}

// newBody returns an empty body with one reference.
func newBody(s *Store) *body {
	b := &body{store: s}
	b.refs.Store(1)
	return b
}

// retain adds a reference. b may be nil.
func (b *body) retain() {
	if b != nil {
		b.refs.Add(1)
	}
}

// release drops a reference. b may be nil.
func (b *body) release() {
	if b != nil && b.refs.Add(-1) == 0 {
		b.store.charge(-b.charged.Load())
	}
}

// allocate returns an empty slice with a capacity of at least n, which is charged to the body.
func (b *body) allocate(n int) ([]byte, bool) {
	if !b.store.reserve(int64(n)) {
		return nil, false
	}
	data := slices.Grow([]byte(nil), n)
	b.store.charge(int64(cap(data) - n)) // the allocator's rounding
	b.charged.Add(int64(cap(data)))
	return data, true
}

// free returns the charge for a result of allocate.
func (b *body) free(data []byte) {
	b.store.charge(-int64(cap(data)))
	b.charged.Add(-int64(cap(data)))
}

// allocateScratch is like allocate, but reuses buffers. Growing a body of unknown length would otherwise leave
// several times its size as garbage.
func (b *body) allocateScratch(n int) ([]byte, bool) {
	idle, ok := b.store.scratch[bits.Len(uint(n))].Get().(*[]byte)
	if !ok || cap(*idle) < n {
		return b.allocate(n)
	}
	if !b.store.reserve(int64(cap(*idle))) {
		return nil, false
	}
	b.charged.Add(int64(cap(*idle)))
	return (*idle)[:0], true
}

// freeScratch recycles a result of allocateScratch.
func (b *body) freeScratch(data []byte) {
	if b.free(data); cap(data) > 0 {
		b.store.scratch[bits.Len(uint(cap(data)))].Put(&data)
	}
}

func (b *body) variant(name string, t filter.Transformer) ([]byte, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, v := range b.variants {
		if v.name == name {
			return v.data, true
		}
	}
	var out bytes.Buffer
	if !t.Transform(&out, b.data) {
		return nil, false
	}
	data, ok := b.allocate(out.Len())
	if ok {
		data = append(data, out.Bytes()...)
		b.variants = append(b.variants, variant{name, data})
	}
	return data, ok
}

// reader reads a complete body, or a range of it.
type reader struct {
	body *body
	rest []byte
}

func (r *reader) Read(p []byte) (int, error) {
	if len(r.rest) == 0 {
		return 0, io.EOF
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

// Next implements [filter.StoredBody].
func (r *reader) Next(n int) []byte {
	next := r.rest[:min(n, len(r.rest))]
	r.rest = r.rest[len(next):]
	return next
}

// Close does nothing; the transaction holds the reference.
func (r *reader) Close() error { return nil }

// SelectVariant implements [filter.StoredBody].
func (r *reader) SelectVariant(name string, t filter.Transformer) (int64, bool) {
	if len(r.rest) != len(r.body.data) {
		return 0, false
	}
	data, ok := r.body.variant(name, t)
	if ok {
		r.rest = data
	}
	return int64(len(data)), ok
}
