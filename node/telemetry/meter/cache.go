package meter

import "sync/atomic"

// CacheResult describes how the cache handled a request. The zero value means that it was not consulted.
type CacheResult uint8

const (
	CacheHit         CacheResult = iota + 1 // a fresh response was served
	CacheStale                              // a stale response was served
	CacheRevalidated                        // a backend confirmed the stored response
	CacheMiss                               // a backend's response was served
	CacheBypass                             // the request was not cacheable
	numCacheResults
)

// String returns the result's name in metrics and the access log.
func (r CacheResult) String() string {
	return [numCacheResults]string{"", "hit", "stale", "revalidated", "miss", "bypass"}[r]
}

// cacheCounters counts a route's requests by cache result. Each shard occupies its own CPU cache line.
type cacheCounters [maxShards]struct {
	results [numCacheResults]atomic.Uint64
	_       [64 - 8*numCacheResults]byte
}

// EndedCached counts the cache result of a completed request. The caller must also call Ended.
func (r *Route) EndedCached(shard uint32, result CacheResult) {
	all := r.ensure(shard)
	if all.cache.Load() == nil {
		all.cache.CompareAndSwap(nil, new(cacheCounters))
	}
	all.cache.Load()[shard&uint32(r.mask)%maxShards].results[result].Add(1)
}
