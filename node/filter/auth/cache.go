package auth

import (
	"crypto/rand"
	"crypto/sha256"
	"sync"
)

// cache stores the results of successful verifications. It indexes them by a keyed hash and never holds the credentials.
// Failures are not cached, because any client could then fill the cache.
type cache[V any] struct {
	key     [32]byte
	mu      sync.RWMutex
	entries map[credentialsHash]V
}

type credentialsHash [sha256.Size]byte

// maxCached is the maximum number of entries in a cache, which then occupies about 1 MiB. A full cache evicts a
// random entry.
const maxCached = 10_000

func newCache[V any]() *cache[V] {
	c := &cache[V]{entries: make(map[credentialsHash]V)}
	rand.Read(c.key[:]) // never fails
	return c
}

// hash returns the cache key for credentials.
func (c *cache[V]) hash(credentials []byte) credentialsHash {
	var space [2048]byte // longer than most tokens, to avoid an allocation
	return sha256.Sum256(append(append(space[:0], c.key[:]...), credentials...))
}

func (c *cache[V]) get(h credentialsHash) (v V, ok bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	v, ok = c.entries[h]
	return v, ok
}

func (c *cache[V]) put(h credentialsHash, v V) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, known := c.entries[h]; !known && len(c.entries) >= maxCached {
		for other := range c.entries {
			delete(c.entries, other)
			break
		}
	}
	c.entries[h] = v
}
