package cache

import (
	"os"
	"sync"
	"time"
)

// A large body that is often sent over plain HTTP/1 moves from the heap to a memory file, so that
// sendfile can pass its pages to the socket without copying them. Other protocols read the file
// through a mapping. A file is never modified or reused, because sockets may still refer to its pages.

const (
	// minFileBody is the size in bytes from which sendfile is cheaper than a write.
	minFileBody = 64 << 10
	// fileAfterHits is the number of hits after which a body is worth copying to a file.
	fileAfterHits = 8
	// fileShare limits the files to a quarter of the store. The runtime's memory limit does not
	// count them, so they must fit in the tenth of a container's memory that it leaves free.
	fileShare = 4
	// fileIdleTime is the time without hits after which a body gives up its file to other bodies.
	fileIdleTime = time.Minute
)

// fileQuota limits the number and the total size of a store's memory files.
type fileQuota struct {
	maxOpen int

	mu        sync.Mutex // guards the fields below
	open      int
	bytes     int64
	exhausted bool // a body was denied a file since the last endPeriod
	failed    bool // creating a file has failed since the last endPeriod
	warned    bool
}

// acquire reports whether a file of the given size may be created, and counts it if so.
func (q *fileQuota) acquire(size, maxBytes int64) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.failed || size > maxBytes {
		return false
	}
	if q.open >= q.maxOpen || q.bytes+size > maxBytes {
		q.exhausted = q.open > 0
		return false
	}
	q.open++
	q.bytes += size
	return true
}

func (q *fileQuota) release(size int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.open--
	q.bytes -= size
}

// fail denies all files until the next endPeriod, and reports whether this is the first failure.
func (q *fileQuota) fail() (first bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	first = !q.warned
	q.failed = true
	q.warned = true
	return first
}

// endPeriod allows files again after a failure, and reports whether the quota was exhausted.
func (q *fileQuota) endPeriod() (exhausted bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	exhausted = q.exhausted
	q.exhausted = false
	q.failed = false
	return exhausted
}

// File implements [filter.FileReader]. It counts a hit that could use sendfile.
func (r *reader) File() (_ *os.File, offset int64, hot bool) {
	b := r.body
	if r.isVariant || len(r.rest) < minFileBody {
		return nil, 0, false
	}

	hits := b.hits.Add(1)
	if b.file != nil {
		return b.file, int64(cap(b.data) - cap(r.rest)), true // rest is a part of data
	}
	if hits == fileAfterHits {
		if r.entry != nil {
			r.shard.moveToFile(r.entry, b)
		}
		b.hits.Store(0) // retry if the entry still has b
	}
	return nil, 0, false
}

// pageAligned returns the memory that a file of n bytes occupies.
func pageAligned(n int) int64 {
	page := os.Getpagesize()
	return int64((n + page - 1) / page * page)
}

// moveToFile replaces e's body old with a copy in a memory file, if the limits allow it.
func (sh *shard) moveToFile(e *entry, old *body) {
	s := sh.store
	size := pageAligned(len(old.data))
	if e.removed.Load() || !s.admits(size) || !s.files.acquire(size, s.limit()/fileShare) {
		return
	}

	b := newBody(s)
	defer b.release()
	if !b.reserve(int(size)) {
		s.files.release(size)
		return
	}

	var err error
	b.file, b.data, err = s.createFile(old.data)
	if err != nil {
		s.files.release(size)
		if s.files.fail() {
			s.logger.Warn("cannot create a memory file; large cache hits are sent without sendfile", "error", err)
		}
		return
	}
	s.memory.AddCachedOffHeap(size)
	b.hits.Store(1) // not idle yet
	sh.replaceBody(e, old, b)
}

// closeFile frees the file of a body that has no references left.
func (b *body) closeFile() {
	size := pageAligned(len(b.data))
	closeMemoryFile(b.file, b.data)
	b.store.memory.AddCachedOffHeap(-size)
	b.store.files.release(size)
}

// manageFiles reclaims idle files until done is closed, and then removes the entries with files.
func (s *Store) manageFiles(done <-chan struct{}) {
	ticker := time.NewTicker(fileIdleTime)
	defer ticker.Stop()
	for {
		select {
		case <-done:
			s.removeFunc(func(e *entry) bool { return e.body != nil && e.body.file != nil })
			return
		case <-ticker.C:
			s.reclaimFiles()
		}
	}
}

// reclaimFiles moves the bodies without hits since the last scan back to the heap, if other bodies
// need their files.
func (s *Store) reclaimFiles() {
	if !s.files.endPeriod() {
		return
	}
	for i := range s.shards {
		sh := &s.shards[i]
		idle := map[*entry]*body{}
		sh.removeFunc(func(e *entry) bool {
			if b := e.body; b != nil && b.file != nil && b.hits.Swap(0) == 0 {
				b.retain()
				idle[e] = b
			}
			return false
		})

		for e, old := range idle {
			sh.moveToHeap(e, old)
			old.release()
		}
	}
}

// moveToHeap replaces e's body old with a copy on the heap, if the store has room.
func (sh *shard) moveToHeap(e *entry, old *body) {
	b := newBody(sh.store)
	defer b.release()
	if b.allocate(len(old.data)) {
		copy(b.data, old.data)
		sh.replaceBody(e, old, b)
	}
}
