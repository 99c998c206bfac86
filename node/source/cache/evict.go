package cache

import "math/rand/v2"

// Eviction uses the SIEVE algorithm: a hand moves from old entries to new ones and spares entries
// used since its last pass, so a scan of unique URLs mostly evicts its own entries. Each shard has a
// queue and a hand. Together they approximate one queue: a hand at an old entry moves first, and
// the next pass starts only when all hands have reached the end.

// handSamples is the number of hands that an eviction compares. Always moving the oldest hand would
// make all cores wait for the same shard.
const handSamples = 4

// reserve charges n bytes, evicting entries if necessary. It reports false if they do not fit. The
// caller must not hold a shard's lock.
func (s *Store) reserve(n int64) bool {
	limit := s.limit()
	if n > 0 && s.held.Load()+n > limit { // eviction would not help
		return false
	}

	s.charge(n) // first, so that concurrent calls cannot take the room that this one frees
	for s.used.Load() > limit {
		if !s.evictOne() {
			s.charge(-n)
			return false
		}
	}
	return true
}

// evictOne evicts an entry. It reports false if the store has none.
func (s *Store) evictOne() bool {
	for attempts := 0; ; attempts++ {
		sh := s.selectHand(handSamples)
		if sh == nil {
			if !s.startPass() {
				return false
			}
			continue
		}

		// Hits continue during eviction, and could otherwise spare every entry in every pass.
		force := attempts > 2*numShards
		evicted, atEnd := sh.evict(force)
		if atEnd && s.selectHand(1) == nil {
			s.startPass() // now, or the hands would stay at the end and evict only new entries
		}
		if evicted {
			return true
		}
	}
}

// selectHand samples up to n shards, and returns the one whose hand is at the oldest entry. It
// returns nil if all hands are at the end.
func (s *Store) selectHand(n int) (selected *shard) {
	var oldest int64
	first := rand.IntN(numShards)
	for i := 0; i < numShards && n > 0; i++ {
		sh := &s.shards[(first+i)%numShards]
		queued := sh.handQueued.Load()
		if queued == 0 {
			continue
		}
		n--
		if selected == nil || queued < oldest {
			selected, oldest = sh, queued
		}
	}
	return selected
}

// startPass moves each hand that is at the end to its shard's oldest entry. It reports whether the
// store has any entries.
func (s *Store) startPass() (hasEntries bool) {
	for i := range s.shards {
		sh := &s.shards[i]
		sh.mu.Lock()
		if sh.hand == nil {
			sh.setHand(sh.oldest)
		}
		hasEntries = hasEntries || sh.hand != nil
		sh.unlock()
	}
	return hasEntries
}

// evict advances the hand until it has evicted an entry or reached the end of the queue. If force
// is set, it spares no entry.
func (sh *shard) evict(force bool) (evicted, atEnd bool) {
	sh.mu.Lock()
	defer sh.unlock()
	e := sh.hand
	for e != nil && !force && e.visited.Swap(false) {
		e = e.newer
	}
	if e == nil {
		sh.setHand(nil)
		return false, true
	}

	sh.setHand(e.newer)
	sh.remove(e)
	sh.evictions++
	return true, sh.hand == nil
}

// setHand moves the hand to e, or to the end of the queue if e is nil. The caller holds mu.
func (sh *shard) setHand(e *entry) {
	sh.hand = e
	if e == nil {
		sh.handQueued.Store(0)
	} else {
		sh.handQueued.Store(e.queued)
	}
}
