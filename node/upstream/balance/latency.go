package balance

import (
	"math"
	"sync/atomic"
	"time"
)

const (
	// decayTime is when a latency counts for 1/e of its value.
	decayTime = 10 * time.Second
	// unknownCost is the cost of each request in flight at a backend that has not responded yet. The backend gets one request, and the
	// others go elsewhere until it has responded.
	unknownCost = time.Second
)

// Latency is the recent response time of one backend, as an exponentially weighted moving average. A peak counts at once and decays
// slowly, so that a backend that stalls is avoided before many requests wait for it. The zero value has no measurements. It is safe for
// concurrent use.
type Latency struct {
	state atomic.Uint64 // upper half: the mean in seconds, as a float32; lower half: the time of the last change in milliseconds
}

// Observe records a response time. now is the time since any fixed moment, the same for all methods. It wraps around after 49 days, which
// only loses the mean.
func (l *Latency) Observe(now, took time.Duration) {
	for {
		old := l.state.Load()
		mean := float64(took) / float64(time.Second)
		if known := decayed(old, now); known > mean {
			// The new value replaces the part of the old one that has decayed.
			keep := kept(old, now)
			mean = known + mean*(1-keep)
		}
		if l.state.CompareAndSwap(old, pack(mean, now)) {
			return
		}
	}
}

// Cost returns how long one more request is expected to take, in seconds, with inFlight requests at the backend.
func (l *Latency) Cost(now time.Duration, inFlight int) float64 {
	state := l.state.Load()
	if state == 0 {
		return float64(max(inFlight, 0)) * unknownCost.Seconds()
	}
	return decayed(state, now) * float64(max(inFlight, 0)+1)
}

// Mean returns the current mean, or 0 without measurements.
func (l *Latency) Mean(now time.Duration) time.Duration {
	return time.Duration(decayed(l.state.Load(), now) * float64(time.Second))
}

func pack(mean float64, now time.Duration) uint64 {
	return uint64(math.Float32bits(float32(max(mean, 1e-9))))<<32 | uint64(uint32(now.Milliseconds()))
}

// kept returns the part of a state that still counts.
func kept(state uint64, now time.Duration) float64 {
	// The clocks of two processors may differ slightly, so a state can be from the future. It counts as new.
	passed := max(0, time.Duration(int32(uint32(now.Milliseconds())-uint32(state)))*time.Millisecond)
	return math.Exp(-passed.Seconds() / decayTime.Seconds())
}

func decayed(state uint64, now time.Duration) float64 {
	if state == 0 {
		return 0
	}
	return float64(math.Float32frombits(uint32(state>>32))) * kept(state, now)
}
