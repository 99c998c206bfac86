// Package recentrequests keeps an in-memory sample of the last hour's requests, so that `pyservectl plan` can
// compare how two configs route them. It stores keys, which omit the body and never leave the node.
//
// Each minute has a separate memory budget. It keeps each route's first request and one in n of the rest,
// where n grows with traffic. Each key is weighted by the number of requests it represents, so the sample
// covers the whole hour and every active route in true proportion.
//
// Call Pick for each request and Keep for those chosen, All to read the sample, and Tidy periodically.
package recentrequests

import (
	"encoding/binary"
	"iter"
	"math"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// MaxAge is the retention period for sampled keys. Tidy frees expired keys.
	MaxAge = time.Hour

	minutes = int(MaxAge / time.Minute)
	// firstBytes is the per-minute memory budget for the first key of each route, and otherBytes is the budget
	// for all other keys. A full hour takes 7.5 MiB.
	firstBytes, otherBytes = 32 << 10, 96 << 10
	// maxKey is the maximum key length. Longer keys are dropped.
	maxKey = 4 << 10
	// headerBytes is the size of a key's prefix: a 4-byte weight and a 2-byte length.
	headerBytes = 6
)

// Sample is a sample of recent requests. It is safe for concurrent use.
type Sample struct {
	shards []shard
	start  time.Time // monotonic origin for minute numbers

	mu sync.Mutex // acquired only for sampled requests, and once a minute per shard
	// ring is indexed by minute number modulo its length.
	ring [minutes]slot
	// interval is the sampling interval: one of every interval requests is sampled, in addition to each route's
	// first request per minute.
	interval uint32
	current  uint32 // the latest minute
}

// slot holds the request keys sampled during one minute.
type slot struct {
	minute        uint32
	first, others []byte
}

// shard counts down to the next sampled request for a subset of connections.
type shard struct {
	countdown atomic.Uint64 // high 32 bits: minute; low 32 bits: requests to skip
	weight    uint32        // weight of the next sampled request; guarded by Sample.mu
	_         [64 - 12]byte // prevents false sharing
}

// Mark records the last minute in which a route was sampled. The zero value is ready to use.
type Mark struct{ minute atomic.Uint32 }

// New returns an empty sample. Memory is allocated on demand.
func New() *Sample {
	return &Sample{shards: make([]shard, runtime.GOMAXPROCS(0)), start: time.Now(), interval: 1}
}

// Choice is a sampling decision. The zero value means not sampled.
type Choice struct {
	weight uint32
	first  bool // the route's first request in this minute
}

// Kept reports whether the request must be passed to Keep.
func (c Choice) Kept() bool { return c.weight > 0 }

// minute returns the 1-based minute number of at.
func (s *Sample) minute(at time.Time) uint32 { return uint32(max(0, at.Sub(s.start))/time.Minute) + 1 }

// Pick decides whether to sample a request that started at the given time. number identifies the connection
// or core, to avoid contention.
func (s *Sample) Pick(m *Mark, number uint32, at time.Time) Choice {
	minute := s.minute(at)
	c := &s.shards[number%uint32(len(s.shards))]
	if m.minute.Load() == minute {
		if left := c.countdown.Load(); uint32(left>>32) == minute && uint32(left) > 0 {
			c.countdown.CompareAndSwap(left, left-1) // losing a race is harmless
			return Choice{}
		}
	}
	return s.pick(m, c, minute)
}

func (s *Sample) pick(m *Mark, c *shard, minute uint32) Choice {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.slot(minute)
	if now == nil {
		return Choice{}
	}
	if m.minute.Swap(minute) != minute && len(now.first) < firstBytes {
		return Choice{weight: 1, first: true}
	}
	left := c.countdown.Load()
	if uint32(left>>32) != minute {
		left = s.restart(c, minute)
	}
	if uint32(left) > 0 {
		c.countdown.Store(left - 1)
		return Choice{}
	}
	choice := Choice{weight: c.weight}
	s.restart(c, minute)
	return choice
}

// restart resets a shard's countdown to a random number of requests to skip, chosen so that every request is
// sampled with equal probability.
func (s *Sample) restart(c *shard, minute uint32) (countdown uint64) {
	c.weight = s.interval
	skip := rand.ExpFloat64() / -math.Log1p(-1/float64(s.interval)) // 0 for an interval of 1
	countdown = uint64(minute)<<32 | uint64(min(skip, math.MaxUint32))
	c.countdown.Store(countdown)
	return countdown
}

// slot returns the slot for minute, clearing any older content. It returns nil if the slot has been reused
// for a later minute.
func (s *Sample) slot(minute uint32) *slot {
	at := &s.ring[minute%uint32(minutes)]
	switch {
	case at.minute == minute:
		return at
	case at.minute > minute: // the request started more than an hour ago
		return nil
	}
	if minute > s.current {
		s.interval = s.nextInterval(minute)
		s.current = minute
	}
	*at = slot{minute: minute}
	return at
}

// nextInterval returns the sampling interval at which the previous minute's traffic would fill half of a slot.
func (s *Sample) nextInterval(minute uint32) uint32 {
	last := &s.ring[s.current%uint32(minutes)]
	if minute != s.current+1 {
		return 1
	}
	return uint32(min(max(1, uint64(s.interval)*uint64(len(last.others))/(otherBytes/2)), math.MaxInt32))
}

// Keep stores a copy of the key of a request chosen by Pick.
func (s *Sample) Keep(c Choice, at time.Time, key []byte) {
	if len(key) > maxKey {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.slot(s.minute(at))
	switch {
	case now == nil:
		return
	case c.first: // Pick checked for room; a slight overshoot is harmless
		now.first = appendKey(now.first, c.weight, key)
		return
	}
	for len(now.others)+headerBytes+len(key) > otherBytes {
		now.others = thinned(now.others)
		s.interval = min(2*s.interval, math.MaxInt32)
	}
	now.others = appendKey(now.others, c.weight, key)
}

// All returns a snapshot of the last hour's keys with their weights, and the age of the oldest key.
func (s *Sample) All(now time.Time) (keys iter.Seq2[uint32, []byte], span time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var parts [][]byte
	latest := s.minute(now)
	for back := range uint32(minutes) {
		if back >= latest {
			break
		}
		one := &s.ring[(latest-back)%uint32(minutes)]
		if one.minute == latest-back && len(one.first)+len(one.others) > 0 {
			parts = append(parts, one.first, one.others)
			span = now.Sub(s.start) - time.Duration(one.minute-1)*time.Minute
		}
	}
	return func(yield func(uint32, []byte) bool) {
		for _, part := range parts {
			for weight, key := range each(part) {
				if !yield(weight, key) {
					return
				}
			}
		}
	}, span
}

// Tidy frees keys older than MaxAge.
func (s *Sample) Tidy(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	latest := s.minute(now)
	for i := range s.ring {
		if s.ring[i].minute+uint32(minutes) <= latest {
			s.ring[i] = slot{}
		}
	}
}

// Clear frees all keys.
func (s *Sample) Clear() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.ring[:])
}

func appendKey(to []byte, weight uint32, key []byte) []byte {
	to = binary.LittleEndian.AppendUint32(to, weight)
	to = binary.LittleEndian.AppendUint16(to, uint16(len(key)))
	return append(to, key...)
}

// thinned returns every second key with its weight doubled. It does not modify keys, which All may be
// reading.
func thinned(keys []byte) []byte {
	out := make([]byte, 0, otherBytes)
	odd := rand.IntN(2) == 0
	for weight, key := range each(keys) {
		if odd = !odd; odd {
			out = appendKey(out, uint32(min(2*uint64(weight), math.MaxUint32)), key)
		}
	}
	return out
}

func each(keys []byte) iter.Seq2[uint32, []byte] {
	return func(yield func(uint32, []byte) bool) {
		for len(keys) > 0 {
			end := headerBytes + int(binary.LittleEndian.Uint16(keys[4:]))
			if !yield(binary.LittleEndian.Uint32(keys), keys[headerBytes:end:end]) {
				return
			}
			keys = keys[end:]
		}
	}
}
