package budget

import "math"

// The response cache makes no memory budget claims, because it can release memory at any time. It may use half
// of the budget, minus the claimed bytes. All methods in this file accept a nil Budget.

// CacheLimit returns the number of bytes that the cache may use now.
func (b *Budget) CacheLimit() int64 {
	if b == nil {
		return math.MaxInt64
	}
	return max(b.limit/2-b.claimed.Load(), 0)
}

// AddCached records a change in the size of the cache.
func (b *Budget) AddCached(n int64) {
	if b != nil {
		b.cached.Add(n)
	}
}

// AddCachedOffHeap records a change in the part of the cache that is outside the Go heap.
func (b *Budget) AddCachedOffHeap(n int64) {
	if b != nil {
		b.cachedOffHeap.Add(n)
	}
}

// CachedOnHeap returns the size in bytes of the part of the cache that the garbage collector manages.
func (b *Budget) CachedOnHeap() int64 {
	if b == nil {
		return 0
	}
	return max(b.cached.Load()-b.cachedOffHeap.Load(), 0)
}

// CacheTooLarge returns a channel that receives a value when memory budget claims have reduced the cache's size
// limit below its current size.
func (b *Budget) CacheTooLarge() <-chan struct{} {
	if b == nil {
		return nil
	}
	return b.cacheTooLarge
}

// checkCache signals CacheTooLarge if the cache exceeds its size limit. The caller holds mu.
func (b *Budget) checkCache() {
	if b.cached.Load() > b.CacheLimit() {
		select {
		case b.cacheTooLarge <- struct{}{}:
		default:
		}
	}
}
