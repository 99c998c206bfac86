package cache

import (
	"hash/maphash"
	"log/slog"
	"maps"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/budget"
)

// smallBody is the size in bytes up to which a body usually fits in the client's socket buffer or flow-control
// window, so that a slow client does not keep the body in memory.
const smallBody = 64 << 10

// numShards is the same on all machines, so that tests and small nodes evict as large nodes do.
const numShards = 16

// cacheLinePad keeps fields that different cores write in different cache lines.
type cacheLinePad [128]byte

// Store holds a node's cached responses. Its entries are sharded by URL, and all shards share one
// size limit. It is safe for concurrent use.
type Store struct {
	memory     *budget.Budget // may be nil
	logger     *slog.Logger
	maxBytes   atomic.Int64
	seed       maphash.Seed
	segments   sync.Pool                              // of *segment
	createFile func([]byte) (*os.File, []byte, error) // replaced by tests
	suspension

	// queryKeys has one route for each Route.queryID that may occur in a shard's URLs.
	queryKeys   atomic.Pointer[map[string]*Route]
	queryKeysMu sync.Mutex // held while queryKeys is replaced

	_ cacheLinePad
	// used is the store's size in bytes, including bodies that are still being filled and evicted bodies that
	// are still being sent.
	used atomic.Int64
	held atomic.Int64 // the part of used referenced by requests, which eviction cannot free
	_    cacheLinePad

	files  fileQuota
	shards [numShards]shard
}

// NewStore returns an empty store that yields memory to the budget's other uses. memory may be nil.
func NewStore(memory *budget.Budget, logger *slog.Logger) *Store {
	s := &Store{memory: memory, logger: logger, seed: maphash.MakeSeed(), createFile: createMemoryFile}
	s.maxBytes.Store(model.DefaultCacheBytes)
	s.queryKeys.Store(&map[string]*Route{})
	s.files.maxOpen = maxMemoryFiles()
	for i := range s.shards {
		s.shards[i].init(s)
	}
	return s
}

// shardOf returns the shard that holds all entries and flights of a URL.
func (s *Store) shardOf(url []byte) *shard { return &s.shards[maphash.Bytes(s.seed, url)%numShards] }

// Stats holds a cache store's response count, size, size limit and eviction count.
type Stats struct {
	Responses    int
	Bytes, Limit int64
	Evictions    uint64
}

// Stats returns the store's current size and limit.
func (s *Store) Stats() Stats {
	stats := Stats{Bytes: s.used.Load(), Limit: s.limit()}
	for i := range s.shards {
		sh := &s.shards[i]
		sh.mu.RLock()
		stats.Responses += sh.responses
		stats.Evictions += sh.evictions
		sh.mu.RUnlock()
	}
	return stats
}

// Configure sets the store's size, and drops the entries of routes that are no longer served.
func (s *Store) Configure(maxBytes int64, routes map[*Route]bool) {
	s.maxBytes.Store(maxBytes - maxBytes/10) // evicted entries occupy memory until garbage collection
	s.removeFunc(func(e *entry) bool { return !routes[e.route] })
	s.reserve(0)

	live := map[string]bool{}
	for route := range routes {
		live[route.queryID] = true
	}
	s.editQueryKeys(func(keys map[string]*Route) {
		maps.DeleteFunc(keys, func(id string, _ *Route) bool { return !live[id] })
	})
}

// addQueryKey makes Invalidate look for the URLs that route stores.
func (s *Store) addQueryKey(route *Route) {
	if (*s.queryKeys.Load())[route.queryID] == nil {
		s.editQueryKeys(func(keys map[string]*Route) { keys[route.queryID] = route })
	}
}

func (s *Store) editQueryKeys(edit func(map[string]*Route)) {
	s.queryKeysMu.Lock()
	defer s.queryKeysMu.Unlock()
	keys := maps.Clone(*s.queryKeys.Load())
	edit(keys)
	s.queryKeys.Store(&keys)
}

// Run evicts entries when the memory budget runs low, detects process pauses and reclaims idle
// memory files. When done is closed, it removes the entries that hold such files, and returns.
func (s *Store) Run(done <-chan struct{}) {
	ticker := time.NewTicker(heartbeat)
	defer ticker.Stop()

	var reclaiming sync.WaitGroup // copying bodies must not delay the heartbeat
	reclaiming.Go(func() { s.manageFiles(done) })
	defer reclaiming.Wait()

	for {
		select {
		case <-done:
			return
		case <-ticker.C:
			s.beat(time.Now())
		case <-s.memory.CacheTooLarge():
			s.reserve(0)
		}
	}
}

func (s *Store) limit() int64 { return min(s.maxBytes.Load(), s.memory.CacheLimit()) }

func (s *Store) charge(n int64) {
	s.used.Add(n)
	s.memory.AddCached(n)
}

// admits reports whether a response body of the given size may be cached. Large bodies are rejected while
// in-flight requests hold more than half of the store, so that slow clients cannot displace all other responses.
func (s *Store) admits(size int64) bool { return size <= smallBody || s.held.Load() <= s.limit()/2 }

// removeFunc removes the stored and pending entries that satisfy del, which is called with the
// entry's shard locked.
func (s *Store) removeFunc(del func(*entry) bool) {
	for i := range s.shards {
		s.shards[i].removeFunc(del)
	}
}
