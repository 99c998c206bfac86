package upstream

import (
	"sync/atomic"
	"time"
)

// slowStart tracks the backends that are still ramping up to their full share of traffic.
type slowStart struct {
	began    map[*Backend]time.Time
	end      time.Time     // when the last ramp-up ends
	duration time.Duration // ramp-up time per backend
	done     atomic.Bool   // all ramp-ups have finished
}

// active returns s, or nil once all backends have finished slow start, so that later requests need not read the
// clock.
func (s *slowStart) active() *slowStart {
	if s == nil || s.done.Load() {
		return nil
	}
	return s
}

// newSlowStart returns the slow start state for backends, or nil if none is ramping up.
func newSlowStart(backends []*Backend, duration time.Duration) *slowStart {
	var s *slowStart
	now := time.Now()
	for _, b := range backends {
		began := b.began.Load()
		if began == nil || now.Sub(*began) >= duration {
			continue
		}
		if s == nil {
			s = &slowStart{began: make(map[*Backend]time.Time), duration: duration}
		}
		s.began[b] = *began
		if end := began.Add(duration); end.After(s.end) {
			s.end = end
		}
	}
	return s
}

// admits reports whether b accepts a request, given roll, a random number in [0, 1). The accepted fraction grows
// over time, which works with every load balancing policy and needs no pool rebuild. A request uses the same
// roll for all backends, so a backend selected twice does not get two chances.
func (s *slowStart) admits(b *Backend, roll float64) bool {
	now := time.Now()
	if !now.Before(s.end) {
		s.done.Store(true)
		return true
	}
	began, starting := s.began[b]
	return !starting || roll < float64(now.Sub(began))/float64(s.duration)
}

// fraction maps a random number to [0, 1).
func fraction(random uint64) float64 { return float64(random>>11) / (1 << 53) }
