package cache

import (
	"sync/atomic"
	"time"
)

const (
	heartbeat = time.Second
	// maxPause is the longest gap between heartbeats that does not suspend the cache. It is shorter than the
	// time a purge waits for a node.
	maxPause = 5 * time.Second
	// pauseSuspension is how long the cache stays suspended after a process pause, to give the node time to
	// reach a control node.
	pauseSuspension = 5 * time.Second
)

// suspension hides the stored responses while the node may have missed a purge. Times are Unix nanoseconds,
// because the monotonic clock stops while a machine is suspended.
type suspension struct {
	since, until atomic.Int64
	lastBeat     atomic.Int64 // 0 until the first Resume: a node without a control node gets no purges
}

// Suspend prevents the responses cached so far from being served, for the duration d or until Resume.
func (s *suspension) Suspend(d time.Duration) {
	now := time.Now()
	s.since.Store(now.UnixNano())
	s.until.Store(now.Add(d).UnixNano())
}

// Resume signals that the node has applied all purges.
func (s *suspension) Resume() {
	s.lastBeat.Store(time.Now().UnixNano())
	s.until.Store(0)
}

func (s *suspension) paused(now time.Time) bool {
	last := s.lastBeat.Load()
	return last != 0 && now.UnixNano()-last > int64(maxPause)
}

func (s *suspension) beat(now time.Time) {
	if s.paused(now) {
		s.Suspend(pauseSuspension)
	}
	if s.lastBeat.Load() != 0 {
		s.lastBeat.Store(now.UnixNano())
	}
}

// hides reports whether a response received at the given time must not be served. It also checks for a process
// pause, because requests may run before the next heartbeat detects the pause.
func (s *suspension) hides(received, now time.Time) bool {
	if s.paused(now) {
		return true
	}
	if now.UnixNano() >= s.until.Load() {
		return false
	}
	since := s.since.Load()
	return received.UnixNano() <= since && since-now.UnixNano() < int64(maxPause) // unless the clock was set back
}
