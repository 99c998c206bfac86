// Package recentrequests keeps a sample of the last hour's requests in memory, so that `pyservectl plan` can compare how two
// configurations route them. It stores keys, which describe a request without its body, and never sends them anywhere.
//
// Each minute has its own share of the memory. Within a minute, the first request of each route is kept, and one of n others.
// n grows with the traffic, and each key has a weight: the number of requests that it stands for. So the sample represents
// the whole hour, all routes that were used, and the true shares of traffic.
//
// Order of calls: for each request Pick, and Keep if its weight is not 0; All to read the sample; Tidy from time to time.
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
	// MaxAge is the age at which keys are forgotten. Tidy removes them from memory.
	MaxAge = time.Hour

	minutes = int(MaxAge / time.Minute)
	// firstBytes and otherBytes bound the keys of one minute: the first ones of the routes, and the others. An hour takes 7.5 MiB.
	firstBytes, otherBytes = 32 << 10, 96 << 10
	// maxKey is the length of the longest key. Requests with longer ones are not kept.
	maxKey = 4 << 10
	// headerBytes precede each key: its weight, 4 bytes, and its length, 2 bytes.
	headerBytes = 6
)

// Sample is a sample of recent requests. Its methods may be called concurrently.
type Sample struct {
	shards []shard
	start  time.Time // minutes are counted from here, so that a corrected clock does not matter

	mu sync.Mutex // taken only for requests that are kept, and once a minute by each shard
	// ring has the keys of each minute, at the minute's number modulo its length.
	ring [minutes]slot
	// interval is n: one of n requests is kept, apart from the first ones of the routes.
	interval uint32
	current  uint32 // the latest minute
}

// slot has the keys of one minute.
type slot struct {
	minute        uint32
	first, others []byte
}

// shard counts the requests of some connections down to the next one that is kept.
type shard struct {
	countdown atomic.Uint64 // the minute in the upper 32 bits, and the number of requests to pass over in the lower ones
	weight    uint32        // of the request after them; guarded by the sample's mu
	_         [64 - 12]byte // another core writes the next one
}

// Mark belongs to a route, and remembers the last minute in which a request of it was kept. The zero value is ready to use.
type Mark struct{ minute atomic.Uint32 }

// New returns an empty sample. It takes memory as requests come.
func New() *Sample {
	return &Sample{shards: make([]shard, runtime.GOMAXPROCS(0)), start: time.Now(), interval: 1}
}

// Choice is the decision about a request. The zero value: it is not kept.
type Choice struct {
	weight uint32
	first  bool // of its route in this minute
}

// Kept reports whether the request has to be passed to Keep.
func (c Choice) Kept() bool { return c.weight > 0 }

// minute returns the number of a minute, from 1.
func (s *Sample) minute(at time.Time) uint32 { return uint32(max(0, at.Sub(s.start))/time.Minute) + 1 }

// Pick decides whether to keep a request of a route that began at a certain time. number identifies the connection or its core, so that cores do
// not share a counter.
func (s *Sample) Pick(m *Mark, number uint32, at time.Time) Choice {
	minute := s.minute(at)
	c := &s.shards[number%uint32(len(s.shards))]
	if m.minute.Load() == minute {
		if left := c.countdown.Load(); uint32(left>>32) == minute && uint32(left) > 0 {
			c.countdown.CompareAndSwap(left, left-1) // if it fails, another request was counted, which is as good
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

// restart draws the number of requests to pass over, so that each request is kept with the same probability.
func (s *Sample) restart(c *shard, minute uint32) (countdown uint64) {
	c.weight = s.interval
	skip := rand.ExpFloat64() / -math.Log1p(-1/float64(s.interval)) // 0 for an interval of 1
	countdown = uint64(minute)<<32 | uint64(min(skip, math.MaxUint32))
	c.countdown.Store(countdown)
	return countdown
}

// slot returns the slot of a minute, and empties it if it has an older one. It returns nil if a later one has taken its place.
func (s *Sample) slot(minute uint32) *slot {
	at := &s.ring[minute%uint32(minutes)]
	switch {
	case at.minute == minute:
		return at
	case at.minute > minute: // the request began more than an hour ago
		return nil
	}
	if minute > s.current {
		s.interval = s.nextInterval(minute)
		s.current = minute
	}
	*at = slot{minute: minute}
	return at
}

// nextInterval returns the interval with which the traffic of the last minute would fill half of the memory for the next one.
func (s *Sample) nextInterval(minute uint32) uint32 {
	last := &s.ring[s.current%uint32(minutes)]
	if minute != s.current+1 {
		return 1
	}
	return uint32(min(max(1, uint64(s.interval)*uint64(len(last.others))/(otherBytes/2)), math.MaxInt32))
}

// Keep stores the key of a request that Pick has chosen. It copies the key.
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
	case c.first: // Pick has checked that there is room; a few keys more do no harm
		now.first = appendKey(now.first, c.weight, key)
		return
	}
	for len(now.others)+headerBytes+len(key) > otherBytes {
		now.others = thinned(now.others)
		s.interval = min(2*s.interval, math.MaxInt32)
	}
	now.others = appendKey(now.others, c.weight, key)
}

// All returns the keys of the last hour with their weights, and the time since the oldest one. Requests that come later are not included.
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

// Tidy removes the keys from memory that are older than MaxAge.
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

// Clear removes all keys from memory.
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

// thinned returns every second key, with twice its weight. It leaves keys as they are, because All may be reading them.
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
