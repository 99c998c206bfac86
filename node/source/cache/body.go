package cache

import (
	"bytes"
	"io"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pyserve/pyserve/node/filter"
)

// A body is the data of a response. It is charged to the store for as long as an entry or a request refers to
// it, so slow clients cannot hold memory beyond the store's limit.
type body struct {
	store *Store
	// data is immutable once the body is complete. If file is set, data is its mapping, and must not
	// be read without a reference.
	data []byte
	file *os.File
	hits atomic.Int32 // see reader.File

	usage             sync.Mutex // guards the three fields below
	entries, requests int32      // references
	charged           int64

	mu       sync.Mutex // guards variants, and is held while one is created
	variants []variant
}

// variant is a compressed form of a body.
type variant struct {
	name string
	data []byte
}

// newBody returns an empty body that the calling request must release.
func newBody(s *Store) *body { return &body{store: s, requests: 1} }

// retain adds a request's reference. b may be nil.
func (b *body) retain() { b.refer(0, 1) }

// release drops a request's reference. b may be nil.
func (b *body) release() {
	if last := b.refer(0, -1); last && b.file != nil {
		b.closeFile()
	}
}

// refer adds entries and requests to the body's cache entry and request reference counts, respectively, and
// reports whether it dropped the last reference. b may be nil.
func (b *body) refer(entries, requests int32) (last bool) {
	if b == nil {
		return false
	}
	b.usage.Lock()
	defer b.usage.Unlock()
	wasHeld := b.requests > 0
	b.entries += entries
	b.requests += requests
	if wasHeld != (b.requests > 0) {
		b.store.held.Add(int64(requests) * b.charged)
	}
	if b.entries+b.requests > 0 {
		return false
	}
	b.store.charge(-b.charged)
	return true
}

// reserve charges n bytes of the store's capacity to the body, and reports whether the store had room. The
// caller must hold a request reference to b.
func (b *body) reserve(n int) bool {
	ok := b.store.reserve(int64(n))
	if ok {
		b.account(int64(n))
	}
	return ok
}

// charge is like reserve, but does not evict cache entries. n may be negative.
func (b *body) charge(n int) {
	b.store.charge(int64(n))
	b.account(int64(n))
}

func (b *body) account(n int64) {
	b.usage.Lock()
	defer b.usage.Unlock()
	b.charged += n
	b.store.held.Add(n)
}

// allocate allocates n bytes for b.data, and reports whether the store had room.
func (b *body) allocate(n int) bool {
	if !b.reserve(n) {
		return false
	}
	b.data = slices.Grow([]byte(nil), n)[:n]
	b.charge(cap(b.data) - n) // account for allocator rounding
	return true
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
	if !t.Transform(&out, b.data) || !b.reserve(out.Len()) {
		return nil, false
	}
	data := bytes.Clone(out.Bytes())
	b.charge(cap(data) - len(data))
	b.variants = append(b.variants, variant{name, data})
	return data, true
}

// reader reads a complete body, or a range of it.
type reader struct {
	body      *body
	rest      []byte
	isVariant bool // rest is not a part of body.data

	// The stored response and its shard, for a hit; otherwise nil.
	entry *entry
	shard *shard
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
		r.rest, r.isVariant = data, true
	}
	return int64(len(data)), ok
}
