package auth

import (
	"crypto/rand"
	"crypto/sha256"
	"math"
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
	id        string
	userStart uint32 // Identity.User is id[userStart:], unless extra has it
	expires   uint32 // in Unix seconds, rounded down
	version   uint64
	extra     *entryExtra // nil if empty
}

// entryExtra holds the parts of a verified that most tokens lack.
type entryExtra struct {
	user    string
	fields  []Field
	cookies []string
	renew   int64
}

func newEntry(v verified) entry {
	id := v.identity
	expires := min(max(v.expires.Unix(), 0), math.MaxUint32)
	e := entry{id: id.ID, expires: uint32(expires), version: v.version}

	prefix, hasUser := strings.CutSuffix(id.ID, id.User)
	e.userStart = uint32(len(prefix))
	if !hasUser || len(id.Fields) > 0 || len(id.Cookies) > 0 || v.renew != 0 {
		e.extra = &entryExtra{user: id.User, fields: id.Fields, cookies: id.Cookies, renew: v.renew}
	}
	return e
}

func (e entry) result() verified {
	v := verified{
		identity: Identity{ID: e.id, User: e.id[e.userStart:]},
		expires:  time.Unix(int64(e.expires), 0),
		version:  e.version,
	}
	if x := e.extra; x != nil {
		v.identity = Identity{ID: e.id, User: x.user, Fields: x.fields, Cookies: x.cookies}
		v.renew = x.renew
	}
	return v
}

// size estimates the memory of e in bytes.
func (e entry) size() int64 {
	const slot, extra, header = 112, 80, 48 // a slot includes its share of the map's free slots
	n := slot + len(e.id)
	if e.extra != nil {
		n += extra + len(e.extra.user)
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
		if c.size > c.limit || now.Unix() > int64(old.expires) {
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
