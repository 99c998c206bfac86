package auth

import (
	"crypto/rand"
	"crypto/sha256"
	"strings"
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
	entries map[entryKey]entry
}

// verified is a cached result.
type verified struct {
	identity Identity
	expires  time.Time
	version  uint64 // for a token, fetchedKeys.version; for a session, the login version
	renew    int64  // for a session, when a page load renews it, in Unix milliseconds
}

// entryKey is the first half of a credentialsHash. The hash's key is secret, so a client cannot
// search for collisions.
type entryKey [16]byte

// entry is the compact form of a verified. A busy node holds one for each active user.
type entry struct {
	names            string // Identity.ID, followed by Identity.User unless the ID ends with it
	idEnd, userStart uint32 // offsets in names
	expires          int64  // in Unix milliseconds
	version          uint64
	extra            *entryExtra // nil if empty
}

// entryExtra holds the parts of a verified that most tokens and passwords lack.
type entryExtra struct {
	fields  []Field
	cookies []string
	renew   int64
}

func newEntry(v verified) entry {
	id := v.identity
	e := entry{names: id.ID, expires: v.expires.UnixMilli(), version: v.version}
	if !strings.HasSuffix(id.ID, id.User) {
		e.names += id.User
	}
	e.idEnd = uint32(len(id.ID))
	e.userStart = uint32(len(e.names) - len(id.User))

	if len(id.Fields) > 0 || len(id.Cookies) > 0 || v.renew != 0 {
		e.extra = &entryExtra{fields: id.Fields, cookies: id.Cookies, renew: v.renew}
	}
	return e
}

func (e entry) result() verified {
	v := verified{
		identity: Identity{ID: e.names[:e.idEnd], User: e.names[e.userStart:]},
		expires:  time.UnixMilli(e.expires),
		version:  e.version,
	}
	if e.extra != nil {
		v.identity.Fields = e.extra.fields
		v.identity.Cookies = e.extra.cookies
		v.renew = e.extra.renew
	}
	return v
}

// size estimates the memory of e in bytes.
func (e entry) size() int64 {
	const slot, extra, header = 112, 64, 48 // a slot includes its share of the map's free slots
	n := slot + len(e.names)
	if e.extra != nil {
		n += extra
		for _, f := range e.extra.fields {
			n += header + len(f.Value)
		}
	}
	return int64(n)
}

// defaultCacheLimit is the size of a cache on a node without a memory budget.
const defaultCacheLimit = 16 << 20

func newCache() *cache {
	return &cache{limit: defaultCacheLimit, entries: make(map[entryKey]entry)}
}

func (c *cache) get(h credentialsHash) (v verified, ok bool) {
	c.mu.RLock()
	e, ok := c.entries[entryKey(h[:])]
	c.mu.RUnlock()
	if !ok {
		return verified{}, false
	}
	return e.result(), true
}

// put adds an entry. It first visits random entries and evicts them if they have expired or the cache is full, so
// the cache's size follows the number of active users.
func (c *cache) put(h credentialsHash, v verified, now time.Time) {
	key := entryKey(h[:])
	e := newEntry(v)

	c.mu.Lock()
	defer c.mu.Unlock()
	if old, known := c.entries[key]; known {
		c.size -= old.size()
		delete(c.entries, key)
	}
	c.size += e.size()

	visits := 0
	for other, old := range c.entries {
		if visits++; visits > 3 && c.size <= c.limit {
			break
		}
		if c.size > c.limit || now.UnixMilli() > old.expires {
			c.size -= old.size()
			delete(c.entries, other)
		}
	}
	c.entries[key] = e
}

// hashKey is the secret key of a credentialsHash. Users of a cache with different keys never see each other's entries.
type hashKey [32]byte

type credentialsHash [sha256.Size]byte

func newHashKey() (k hashKey) {
	rand.Read(k[:]) // never fails
	return k
}

func (k *hashKey) hash(sent []byte) credentialsHash { return credentials.Sum256(k[:], sent) }
