package cache

import (
	"strconv"
	"testing"

	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/nodetest/serialtest"
)

// BenchmarkSerialHit counts one shard, because all requests may be for the same URL.
func BenchmarkSerialHit(b *testing.B) {
	s, route, key := newTestStore(), new(Route), []byte("/")
	sh := s.shardOf(key)
	e := &entry{slot: slot{route, string(key)}, body: newBody(s)}
	sh.put(e)
	serialtest.Measure(b, func(int) { sh.get(route, key) }, func(int) { e.body.release() })
}

// BenchmarkSerialMiss stores a new response in a full cache, all in one shard.
func BenchmarkSerialMiss(b *testing.B) {
	s, route := NewStore(budget.New(1<<30, budget.DefaultCap), nil), new(Route)
	s.maxBytes.Store(100 << 10)
	sh := &s.shards[0]
	var cores [2]struct {
		key      []byte
		requests int64
		flight   *flight
		pending  *entry
		body     *body
		_        [128]byte
	}
	serialtest.Shards(len(s.shards)).Measure(b, func(core int) {
		c := &cores[core]
		c.requests++
		c.key = strconv.AppendInt(c.key[:0], 2*c.requests+int64(core), 10)
		c.flight, _ = sh.join(route, c.key)
	}, func(core int) {
		c := &cores[core]
		c.pending = sh.announce(route, c.key, len(c.key))
	}, func(core int) {
		cores[core].body = newBody(s)
		cores[core].body.reserve(1 << 10)
	}, func(core int) {
		c := &cores[core]
		sh.commit(c.pending, nil, &entry{slot: c.pending.slot, url: c.pending.url, body: c.body})
	}, func(core int) {
		cores[core].flight.finish(retry)
		cores[core].body.release()
	})
}

// BenchmarkSerialMissAccounting measures the part of a miss that all shards share: the store's size.
func BenchmarkSerialMissAccounting(b *testing.B) {
	const bodySize, entrySize = 1 << 10, 700
	s := NewStore(budget.New(1<<30, budget.DefaultCap), nil)
	serialtest.Measure(b, func(int) { // allocate the body
		s.reserve(bodySize)
		s.held.Add(bodySize)
	}, func(int) { // evict an entry and its body
		s.charge(-entrySize)
		s.charge(-bodySize)
	}, func(int) { // commit
		s.reserve(entrySize)
	}, func(int) { // end the request
		s.held.Add(-bodySize)
	})
}
