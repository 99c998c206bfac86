package meter

import (
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/config/model"
)

// codeClasses are the code_class label values. "none" covers requests aborted without a response and statuses
// above 599, which have no class (RFC 9110 section 15).
var codeClasses = [...]string{"none", "1xx", "2xx", "3xx", "4xx", "5xx"}

// CodeClass returns the label for the first digit of a status, 1 to 5, and "none" for 0.
func CodeClass(digit int) string { return codeClasses[digit] }

// bounds are the inclusive upper bounds of the histogram buckets. Slower requests go into an overflow bucket.
var bounds = [...]time.Duration{
	1 * time.Millisecond, 2500 * time.Microsecond, 5 * time.Millisecond, 10 * time.Millisecond, 25 * time.Millisecond,
	50 * time.Millisecond, 100 * time.Millisecond, 250 * time.Millisecond, 500 * time.Millisecond,
	1 * time.Second, 2500 * time.Millisecond, 5 * time.Second, 10 * time.Second, 30 * time.Second, 60 * time.Second,
}

// Route counts a route's requests. It is safe for concurrent use, even after Forget, and allocates only on
// first use of a shard.
type Route struct {
	name    string
	classes uint8 // number of Options.Classes, and the index of "unknown"
	mask    uint8 // shards - 1
	// counters is nil until the first request, because most routes in a large config are rarely used. An unused
	// Route takes 32 bytes and a map entry; allocating the counters adds 320 bytes, plus 576 bytes per shard.
	counters atomic.Pointer[counters]
}

// counters holds a route's lazily allocated counter shards. Counters for rare events are not sharded.
type counters struct {
	shards        [maxShards]atomic.Pointer[shardCounters]
	retriesDenied atomic.Uint64
	grpc          atomic.Pointer[grpcCounters]  // nil until the first gRPC call
	cache         atomic.Pointer[cacheCounters] // nil until the first request to a cached route
	sampled       atomic.Uint64                 // request count at the last Sample with Recent
	exemplars     atomic.Pointer[exemplars]     // nil until the first traced request

	lastSuccess           atomic.Int64 // Unix seconds
	activeSeconds, silent atomic.Uint64
}

// grpcCounters counts a route's gRPC calls by status.
type grpcCounters [maxShards]struct {
	calls [len(model.GRPCStatuses)]atomic.Uint64
	_     [192 - 8*len(model.GRPCStatuses)]byte
}

// shardCounters holds a route's counters for one shard. Its size is both a multiple of the cache line size
// and an allocator size class. Go aligns pointer-free objects to their size within a page, so shards never
// share a cache line.
type shardCounters struct {
	requests [len(codeClasses)]atomic.Uint64
	buckets  [len(bounds) + 1]atomic.Uint64
	// Total request duration, as whole milliseconds plus a remainder. A single nanosecond counter would
	// overflow after two days with 100,000 concurrent long polls.
	milliseconds, nanoseconds atomic.Uint64
	received, sent            atomic.Uint64 // bytes
	retries                   atomic.Uint64
	failures                  [maxClasses + 1]atomic.Uint64
	outcomes                  outcomeCounters
}

// Ended counts a completed request: the response status (0 for none), its duration, and the body bytes
// received from and sent to the client. Negative durations and sizes count as 0, because counters must not
// decrease.
func (r *Route) Ended(shard uint32, status int, took time.Duration, received, sent int64) {
	c := r.shardCounters(shard)
	c.requests[codeClass(status)].Add(1)
	c.addDuration(max(took, 0))
	c.addBytes(received, sent)
}

// Transferred counts the bytes transferred over a TCP connection. The connection itself is counted by Ended when
// it is established.
func (r *Route) Transferred(shard uint32, received, sent int64) {
	r.shardCounters(shard).addBytes(received, sent)
}

func (c *shardCounters) addBytes(received, sent int64) {
	// Atomic adds are most of the cost of counting, and most requests have no body.
	if received > 0 {
		c.received.Add(uint64(received))
	}
	if sent > 0 {
		c.sent.Add(uint64(sent))
	}
}

// Retried counts a retry.
func (r *Route) Retried(shard uint32) { r.shardCounters(shard).retries.Add(1) }

// EndedGRPC counts a completed gRPC call's status. The caller must also call Ended.
func (r *Route) EndedGRPC(shard uint32, status int) {
	all := r.ensure(shard)
	if all.grpc.Load() == nil {
		all.grpc.CompareAndSwap(nil, new(grpcCounters))
	}
	all.grpc.Load()[shard&uint32(r.mask)%maxShards].calls[status].Add(1)
}

// RetryDenied counts a retry prevented by the route's retry budget.
func (r *Route) RetryDenied(shard uint32) { r.ensure(shard).retriesDenied.Add(1) }

// Failed counts a request that was not forwarded completely. class is an index into Options.Classes; other
// values count as "unknown".
func (r *Route) Failed(shard uint32, class int) {
	r.shardCounters(shard).failures[labelIndex(class, int(r.classes))].Add(1)
}

func codeClass(status int) int {
	i := status / 100
	if uint(i) >= uint(len(codeClasses)) {
		return 0
	}
	return i
}

func (c *shardCounters) addDuration(d time.Duration) {
	c.buckets[bucket(d)].Add(1)
	if d >= time.Millisecond {
		c.milliseconds.Add(uint64(d / time.Millisecond))
		d %= time.Millisecond
	}
	c.nanoseconds.Add(uint64(d))
}

// bucket returns the bucket index for d. A linear search suits the branch predictor, since most requests are
// short.
func bucket(d time.Duration) int {
	for i, bound := range &bounds {
		if d <= bound {
			return i
		}
	}
	return len(bounds)
}

// shardCounters returns a shard's counters, allocating them if necessary.
func (r *Route) shardCounters(shard uint32) *shardCounters {
	i := shard & uint32(r.mask) % maxShards
	if all := r.counters.Load(); all != nil {
		if c := all.shards[i].Load(); c != nil {
			return c
		}
	}
	return r.createShard(i)
}

// ensure allocates the shard if necessary and returns the route's counters.
func (r *Route) ensure(shard uint32) *counters {
	r.shardCounters(shard)
	return r.counters.Load()
}

// createShard allocates shard i. Concurrent callers get the same shard.
func (r *Route) createShard(i uint32) *shardCounters {
	if r.counters.Load() == nil {
		r.counters.CompareAndSwap(nil, new(counters))
	}
	place := &r.counters.Load().shards[i]
	place.CompareAndSwap(nil, new(shardCounters))
	return place.Load()
}
