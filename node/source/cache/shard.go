package cache

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// entryOverhead is the memory in bytes used by an entry in addition to its strings and body data: the structs,
// their map slots, and rounding to the allocator's size classes.
const entryOverhead = 672

// scanBatch is the number of entries that a scan visits before releasing the lock.
const scanBatch = 128

// slot identifies a cache entry by its route and cache key.
type slot struct {
	route *Route
	key   string
}

// An entry is a stored response, or a marker if it has no body. The fields declared before the visited field are
// immutable while the entry is in the store.
type entry struct {
	slot
	url string // a prefix of key
	freshness
	status int
	header []byte
	tags   string
	vary   []string // for a marker: the responses are stored under keys that include these headers

	visited atomic.Bool // used since the eviction hand last passed
	removed atomic.Bool

	// Guarded by shard.mu.
	body             *body  // see shard.replaceBody
	queued           int64  // when the entry was stored, in Unix nanoseconds
	newer, older     *entry // the eviction queue
	previous, next   *entry // the entries with the same URL
	pending, indexed bool   // pending: the response is being fetched; indexed: the entry is in shard.urls
	purges           []*purge
}

// size returns the memory of e in bytes, excluding its body. e may be nil.
func (e *entry) size() int64 {
	if e == nil {
		return 0
	}
	n := entryOverhead + len(e.key) + len(e.key)/8 + cap(e.header) + len(e.tags)
	for _, name := range e.vary {
		n += len(name) + 32
	}
	return int64(n)
}

// A shard holds the entries and flights of some URLs. No goroutine locks two shards at once.
type shard struct {
	store *Store

	_          cacheLinePad
	handQueued atomic.Int64 // hand.queued, or 0 if hand is nil
	_          cacheLinePad

	mu             sync.RWMutex // guards the fields below; release a write lock with unlock
	entries        map[slot]*entry
	urls           map[string]*entry // lists of stored and pending entries
	flights        map[slot]*flight
	newest, oldest *entry
	hand           *entry // nil at the end of the queue
	responses      int
	evictions      uint64
	unreferenced   []*body // bodies whose files unlock closes
	_              cacheLinePad
}

func (sh *shard) init(s *Store) {
	sh.store = s
	sh.entries = map[slot]*entry{}
	sh.urls = map[string]*entry{}
	sh.flights = map[slot]*flight{}
}

// unlock releases the write lock, and then closes the files of the removed entries. Freeing their
// pages is too slow to do under the lock.
func (sh *shard) unlock() {
	unreferenced := sh.unreferenced
	sh.unreferenced = nil
	sh.mu.Unlock()

	for _, b := range unreferenced {
		b.closeFile()
	}
}

// get returns the entry with the given key and its body, or nil. The caller must release the body.
func (sh *shard) get(route *Route, key []byte) (*entry, *body) {
	sh.mu.RLock()
	defer sh.mu.RUnlock()
	e := sh.entries[slot{route, string(key)}]
	if e == nil {
		return nil, nil
	}
	if !e.visited.Load() {
		e.visited.Store(true)
	}
	e.body.retain()
	return e, e.body
}

// announce returns a pending entry for a response that is about to be fetched. The entry represents that
// response in purges and invalidations until it is passed to commit or discard.
func (sh *shard) announce(route *Route, key []byte, urlLength int) *entry {
	e := &entry{slot: slot{route, string(key)}, pending: true}
	e.url = e.key[:urlLength]
	sh.store.addQueryKey(route)

	sh.mu.Lock()
	defer sh.unlock()
	sh.index(e)
	return e
}

// commit replaces a pending entry with e and its Vary marker, which may be nil, and reports whether it stored e.
// It stores nothing if the response was purged in the meantime or does not fit.
func (sh *shard) commit(pending, marker, e *entry) bool {
	size := marker.size() + e.size()
	fits := sh.store.reserve(size)

	sh.mu.Lock()
	defer sh.unlock()
	purged := !pending.indexed || slices.ContainsFunc(pending.purges, func(p *purge) bool { return p.matchesTags(e.tags) })
	defer sh.remove(pending) // last, so that the URL never leaves sh.urls; see removeFunc
	switch {
	case !fits:
		sh.remove(sh.entries[e.slot]) // outdated by e
		return false
	case purged:
		sh.store.charge(-size)
		return false
	}

	if marker != nil {
		if old := sh.entries[marker.slot]; old != nil && slices.Equal(old.vary, marker.vary) {
			sh.store.charge(-marker.size())
		} else {
			sh.insert(marker)
		}
	}
	sh.insert(e)
	return true
}

// put stores a marker entry if it fits.
func (sh *shard) put(e *entry) {
	if !sh.store.reserve(e.size()) {
		return
	}
	sh.mu.Lock()
	defer sh.unlock()
	sh.insert(e)
}

// forget removes the marker entry at the given slot, if there is one.
func (sh *shard) forget(at slot) {
	sh.mu.Lock()
	defer sh.unlock()
	sh.remove(sh.entries[at])
}

// discard removes a stored or pending entry, unless it is already removed.
func (sh *shard) discard(e *entry) {
	sh.mu.Lock()
	defer sh.unlock()
	sh.remove(e)
}

// replaceBody replaces e's body, if it is still old, with a copy. Requests that hold the old body
// keep it, and it stays charged until they end.
func (sh *shard) replaceBody(e *entry, old, replacement *body) {
	sh.mu.Lock()
	defer sh.unlock()
	if e.indexed && e.body == old {
		replacement.refer(1, 0)
		sh.dropBody(e)
		e.body = replacement
	}
}

// removeFunc removes the stored and pending entries that satisfy del, which is called with mu held. It releases mu
// between batches. A response that was stored or pending at the start is still visited, because its URL stays in
// sh.urls, and iteration produces every key that is not deleted.
func (sh *shard) removeFunc(del func(*entry) bool) {
	sh.mu.Lock()
	defer sh.unlock()
	visited := 0
	for _, e := range sh.urls {
		for ; e != nil; visited++ {
			next := e.next
			if del(e) {
				sh.remove(e)
			}
			e = next
		}
		if visited >= scanBatch {
			sh.unlock() // lets all waiting readers proceed
			visited = 0
			sh.mu.Lock()
		}
	}
}

// The methods below must be called with mu held.

// insert stores e, whose size the caller has reserved.
func (sh *shard) insert(e *entry) {
	sh.remove(sh.entries[e.slot])
	if e.body != nil {
		e.body.refer(1, 0)
		sh.responses++
	}
	sh.entries[e.slot] = e
	sh.index(e)

	e.queued = time.Now().UnixNano()
	if e.older = sh.newest; e.older != nil {
		e.older.newer = e
	} else {
		sh.oldest = e
	}
	sh.newest = e
	if sh.hand == nil {
		sh.setHand(e)
	}
}

func (sh *shard) index(e *entry) {
	if e.next = sh.urls[e.url]; e.next != nil {
		e.next.previous = e
	}
	sh.urls[e.url], e.indexed = e, true
}

// remove removes e, which may be nil or already removed.
func (sh *shard) remove(e *entry) {
	if e == nil || !e.indexed {
		return
	}
	e.removed.Store(true)
	if e.next != nil {
		e.next.previous = e.previous
	}
	switch {
	case e.previous != nil:
		e.previous.next = e.next
	case e.next != nil:
		sh.urls[e.next.url] = e.next
	default:
		delete(sh.urls, e.url)
	}
	if e.previous, e.next, e.indexed = nil, nil, false; !e.pending {
		sh.dequeue(e)
	}
}

func (sh *shard) dequeue(e *entry) {
	if sh.hand == e {
		sh.setHand(e.newer)
	}
	if e.newer != nil {
		e.newer.older = e.older
	} else {
		sh.newest = e.older
	}
	if e.older != nil {
		e.older.newer = e.newer
	} else {
		sh.oldest = e.newer
	}
	e.newer, e.older = nil, nil

	delete(sh.entries, e.slot)
	sh.store.charge(-e.size())
	if e.body != nil {
		sh.dropBody(e)
		sh.responses--
	}
}

// dropBody drops e's reference to its body.
func (sh *shard) dropBody(e *entry) {
	if last := e.body.refer(-1, 0); last && e.body.file != nil {
		sh.unreferenced = append(sh.unreferenced, e.body)
	}
}
