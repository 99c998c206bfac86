package auth

import (
	"crypto/rand"
	"crypto/sha256"
	"sync"
)

// cache remembers what valid credentials belong to, so that a request does not pay for checking them again. It never has the credentials themselves,
// only a hash with a key that exists only in this cache. Invalid credentials are not remembered: clients could fill the cache with them.
type cache[V any] struct {
	key     [32]byte
	mu      sync.RWMutex
	entries map[credentialsHash]V
}

type credentialsHash [sha256.Size]byte

// maxCached is the number of entries of a cache, about 1 MiB. Another one replaces any of them.
const maxCached = 10_000

func newCache[V any]() *cache[V] {
	c := &cache[V]{entries: make(map[credentialsHash]V)}
	rand.Read(c.key[:]) // never fails
	return c
}

// hash returns the key of credentials.
func (c *cache[V]) hash(credentials []byte) credentialsHash {
	var space [2048]byte // longer than most tokens, so that nothing is allocated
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

// clear forgets all entries.
func (c *cache[V]) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.entries)
}
