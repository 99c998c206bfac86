// Package ratelimit decides whether a request is within a rate limit. It uses GCRA, the generic cell rate algorithm
// (ITU-T I.371): a leaky bucket that stores one timestamp for each key. [Filter] is the route option. The limiters
// below it are pure: the caller passes hashed keys and the time.
//
// Limiter enforces a limit on one node. Call New, then Allow from any number of goroutines, and Tidy every few
// seconds.
//
// Shared enforces one limit on all nodes together. Every key has a quota owner among the nodes (Owners). The owner
// divides the rate among the nodes that use the key (Allocator), and each node spends the quota it was granted
// (Quotas). Call NewShared, then Allow as above. Once in a SyncInterval, send what Shared.Requests returns to the
// owners and pass their grants back. See node/filter/DESIGN.md.
package ratelimit

import (
	"sync"
	"sync/atomic"
	"time"
)

// Rate is the limit for one key.
type Rate struct {
	// Requests are allowed in each period Per. Requests is at least 1, and Per at least Requests nanoseconds.
	Requests uint32
	Per      time.Duration
	// Burst is how many requests are allowed at once after a pause. At least 1.
	Burst uint32
}

// Emission is the interval between evenly spaced requests.
func (r Rate) Emission() time.Duration { return max(1, r.Per/time.Duration(r.Requests)) }

// Fill is the time in which an exhausted key regains its full burst.
func (r Rate) Fill() time.Duration { return r.Emission() * time.Duration(r.Burst) }

// Result is the state of a key after a request.
type Result struct {
	// Remaining is how many more requests are allowed right now.
	Remaining uint32
	// ResetAfter is the time until the full burst is available again.
	ResetAfter time.Duration
	// RetryAfter is the time until the next request is allowed; 0 while Remaining is above 0.
	RetryAfter time.Duration
}

const (
	// shards reduce lock contention between requests on different processors.
	shards = 32
	// bucketSlots entries fill two cache lines.
	bucketSlots = 8
	// minBuckets is the initial size of a shard.
	minBuckets = 2
	// MaxKeys is the capacity of a Limiter: 32 MiB. A full Limiter evicts the key that has used the least of its
	// rate, among those that share the new key's buckets.
	MaxKeys    = 1 << 21
	maxBuckets = MaxKeys / shards / bucketSlots
)

// entry holds a key's hash, which is never 0, and the theoretical arrival time (TAT) of its next request. An entry
// whose TAT has passed carries no information and can be reused.
type entry struct {
	hash uint64
	tat  int64
}

type bucket [bucketSlots]entry

type shard struct {
	mu      sync.Mutex
	buckets []bucket // nil, or a power of two long
	limited uint64
	_       [64]byte // keeps the next shard off this cache line
}

// Limiter applies one Rate to each key separately. Its methods are safe for concurrent use.
type Limiter struct {
	rate           Rate
	emission, fill int64
	maxBuckets     int // in each shard; lower in tests
	shards         [shards]shard
	evicted        atomic.Uint64
}

// New returns an empty limiter, which takes 3 KiB.
func New(r Rate) *Limiter {
	return &Limiter{rate: r, emission: int64(r.Emission()), fill: int64(r.Fill()), maxBuckets: maxBuckets}
}

// Allow reports whether a request is allowed, and counts it if so; a rejected request costs its key nothing. now
// comes from any clock that never goes back. key is a 64-bit hash that clients cannot predict.
func (l *Limiter) Allow(key uint64, now time.Duration) (Result, bool) {
	if key == 0 {
		key = 1
	}
	return l.allow(key, int64(now), l.emission, l.fill)
}

// AllowShare is Allow with the rate and the burst divided by the number of nodes. The burst stays at least 1.
func (l *Limiter) AllowShare(key uint64, nodes int, now time.Duration) (Result, bool) {
	if key == 0 {
		key = 1
	}
	emission := l.emission * int64(max(1, nodes))
	return l.allow(key, int64(now), emission, max(l.fill, emission))
}

func (l *Limiter) allow(key uint64, now, emission, fill int64) (Result, bool) {
	s := &l.shards[key%shards]
	s.mu.Lock()
	e := s.find(l, key, now)
	tat := max(e.tat, now) + emission
	ahead := tat - now
	passes := ahead <= fill
	if passes {
		e.hash, e.tat = key, tat
	} else {
		s.limited++
		ahead -= emission
	}
	s.mu.Unlock()
	return result(ahead, emission, fill), passes
}

// result describes a key whose TAT is ahead nanoseconds in the future.
func result(ahead, emission, fill int64) Result {
	out := Result{Remaining: uint32(max(0, (fill-ahead)/emission)), ResetAfter: time.Duration(ahead)}
	if out.Remaining == 0 {
		out.RetryAfter = time.Duration(ahead + emission - fill)
	}
	return out
}

// find returns the key's entry, or a zeroed one for it. The caller holds mu.
func (s *shard) find(l *Limiter, key uint64, now int64) *entry {
	if len(s.buckets) == 0 {
		s.buckets = make([]bucket, minBuckets)
	}
	for {
		var free *entry
		oldest := &s.buckets[s.first(key)][0]
		for _, at := range [...]int{s.first(key), s.second(key)} {
			b := &s.buckets[at]
			for i := range b {
				e := &b[i]
				if e.hash == key {
					return e
				}
				if free == nil && e.tat <= now {
					free = e
				}
				if e.tat < oldest.tat {
					oldest = e
				}
			}
		}
		switch {
		case free != nil:
			*free = entry{}
			return free
		case len(s.buckets) == l.maxBuckets:
			l.evicted.Add(1)
			*oldest = entry{}
			return oldest
		}
		s.resize(2*len(s.buckets), now)
	}
}

// first and second return the two buckets that may hold a key. With two choices, nearly all slots are in use before a
// key finds none free. The lowest bits of the key have already selected the shard.
func (s *shard) first(key uint64) int  { return int(key/shards) & (len(s.buckets) - 1) }
func (s *shard) second(key uint64) int { return int(key>>40) & (len(s.buckets) - 1) }

// resize moves the active entries to n buckets. Where they no longer fit, the keys that have used the least of their
// rate are dropped.
func (s *shard) resize(n int, now int64) {
	old := s.buckets
	s.buckets = make([]bucket, n)
	for i := range old {
		for _, e := range old[i] {
			if e.tat > now {
				s.insert(e)
			}
		}
	}
}

func (s *shard) insert(e entry) {
	least := &s.buckets[s.first(e.hash)][0]
	for _, at := range [...]int{s.first(e.hash), s.second(e.hash)} {
		b := &s.buckets[at]
		for i := range b {
			if b[i].tat < least.tat {
				least = &b[i]
			}
		}
	}
	if least.tat < e.tat {
		*least = e
	}
}

// Tidy frees the memory of idle keys. It takes about a millisecond for 100,000 keys and locks one shard at a time.
func (l *Limiter) Tidy(now time.Duration) {
	for i := range l.shards {
		l.shards[i].tidy(int64(now))
	}
}

func (s *shard) tidy(now int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	active := s.active(now)
	if active == 0 {
		s.buckets = nil
		return
	}
	n := len(s.buckets)
	for n > minBuckets && active < n*bucketSlots/8 {
		n /= 2
	}
	if n < len(s.buckets) {
		s.resize(n, now)
	}
}

// active counts the keys that are not idle. The caller holds mu.
func (s *shard) active(now int64) (n int) {
	for i := range s.buckets {
		for _, e := range s.buckets[i] {
			if e.tat > now {
				n++
			}
		}
	}
	return n
}

// Usage describes a Limiter for metrics.
type Usage struct {
	// Keys counts the keys that are not idle; Bytes is the memory of all entries.
	Keys, Bytes int
	// Limited counts rejected requests, and Evicted the keys dropped for lack of space, both since New.
	Limited, Evicted uint64
}

// Usage locks one shard at a time, so its numbers are not from a single moment.
func (l *Limiter) Usage(now time.Duration) Usage {
	u := Usage{Evicted: l.evicted.Load()}
	for i := range l.shards {
		s := &l.shards[i]
		s.mu.Lock()
		u.Keys += s.active(int64(now))
		u.Bytes += len(s.buckets) * bucketSlots * 16
		u.Limited += s.limited
		s.mu.Unlock()
	}
	return u
}
