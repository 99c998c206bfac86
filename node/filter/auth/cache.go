package auth

import (
	"crypto/rand"
	"crypto/sha256"
	"sync"
	"time"

	"github.com/pyserve/pyserve/config/credentials"
)

// cache stores the results of successful verifications. It indexes them by a keyed hash and never holds the credentials.
// Failures are not cached, because any client could then fill the cache.
type cache struct {
	limit int64 // in bytes

	mu      sync.RWMutex // guards the fields below
	size    int64
	entries map[credentialsHash]verified
}

// verified is a cached result.
type verified struct {
	identity Identity
	expires  time.Time
	version  uint64 // for a token, fetchedKeys.version; for a session, the login version
	renew    int64  // for a session, when a page load renews it, in Unix milliseconds
}

// defaultCacheLimit is the size of a cache on a node without a memory budget.
const defaultCacheLimit = 16 << 20

// size estimates the memory of v's entry in bytes.
func (v *verified) size() int64 {
	const entry, header = 232, 48
	n := entry + len(v.identity.User) + len(v.identity.ID)
	for _, f := range v.identity.Fields {
		n += header + len(f.Value)
	}
	return int64(n)
}

func newCache() *cache {
	return &cache{limit: defaultCacheLimit, entries: make(map[credentialsHash]verified)}
}

func (c *cache) get(h credentialsHash) (v verified, ok bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	v, ok = c.entries[h]
	return v, ok
}

// put adds an entry. It first visits random entries and evicts them if they have expired or the cache is full, so
// the cache's size follows the number of active users.
func (c *cache) put(h credentialsHash, v verified, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if old, known := c.entries[h]; known {
		c.size -= old.size()
		delete(c.entries, h)
	}
	c.size += v.size()
	visits := 0
	for other, old := range c.entries {
		if visits++; visits > 3 && c.size <= c.limit {
			break
		}
		if c.size > c.limit || now.After(old.expires) {
			c.size -= old.size()
			delete(c.entries, other)
		}
	}
	c.entries[h] = v
}

// hashKey is the secret key of a credentialsHash. Users of a cache with different keys never see each other's entries.
type hashKey [32]byte

type credentialsHash [sha256.Size]byte

func newHashKey() (k hashKey) {
	rand.Read(k[:]) // never fails
	return k
}

func (k *hashKey) hash(sent []byte) credentialsHash { return credentials.Sum256(k[:], sent) }
