package cache

import (
	"sync"
	"time"
)

// outcome tells the requests that waited for a shared in-flight fetch what to do next.
type outcome uint8

const (
	retry  outcome = iota // look up again; on a miss, one waiter fetches the response
	pass                  // the response cannot be shared: fetch in parallel
	failed                // like pass, but a stale response may be served instead
)

// A flight is a fetch that other requests for the same key wait for.
type flight struct {
	slot
	shard   *shard
	started time.Time
	done    chan struct{}
	once    sync.Once
	outcome outcome // set before done is closed
	joined  bool    // guarded by shard.mu
}

// join returns the in-flight fetch for key, creating it if necessary. leads reports whether this call created
// the flight, in which case the caller must finish it.
func (sh *shard) join(route *Route, key []byte) (f *flight, leads bool) {
	sh.mu.Lock()
	defer sh.unlock()
	if f = sh.flights[slot{route, string(key)}]; f != nil {
		f.joined = true
		return f, false
	}
	f = &flight{slot: slot{route, string(key)}, shard: sh, started: time.Now(), done: make(chan struct{})}
	sh.flights[f.slot] = f
	return f, true
}

// hasWaiters reports whether another request has joined f, which may be nil.
func (f *flight) hasWaiters() bool {
	if f == nil {
		return false
	}
	f.shard.mu.RLock()
	defer f.shard.mu.RUnlock()
	return f.joined
}

// finish wakes the waiting requests. Only the first call has an effect. f may be nil.
func (f *flight) finish(o outcome) {
	if f == nil {
		return
	}
	f.once.Do(func() {
		f.shard.mu.Lock()
		delete(f.shard.flights, f.slot)
		f.shard.unlock()
		f.outcome = o
		close(f.done)
	})
}
