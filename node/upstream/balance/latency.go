package balance

import (
	"math"
	"sync/atomic"
	"time"
)

const (
	// decayTime is the time for a measurement to decay to 1/e of its weight.
	decayTime = 10 * time.Second
	// unknownCost is the cost per in-flight request for a backend that has not responded yet. Such a backend
	// gets a single request until it responds.
	unknownCost = time.Second
)

// Latency is a backend's peak EWMA response time. Peaks take effect immediately and decay slowly, so a
// stalled backend is avoided before requests pile up. The zero value has no measurements. It is safe for
// concurrent use.
type Latency struct {
	state atomic.Uint64 // high 32 bits: float32 mean in seconds; low 32 bits: update time in milliseconds
}

// Observe records a response time. now is measured from a fixed epoch shared by all calls. The timestamp
// wraps after 49 days, which merely resets the mean.
func (l *Latency) Observe(now, took time.Duration) {
	for {
		old := l.state.Load()
		mean := float64(took) / float64(time.Second)
		if known := decayed(old, now); known > mean {
			// Give the new measurement the weight that the old mean has lost through decay.
			keep := kept(old, now)
			mean = known + mean*(1-keep)
		}
		if l.state.CompareAndSwap(old, pack(mean, now)) {
			return
		}
	}
}

// Cost returns the expected latency in seconds of a new request, given the number already in flight.
func (l *Latency) Cost(now time.Duration, inFlight int) float64 {
	state := l.state.Load()
	if state == 0 {
		return float64(max(inFlight, 0)) * unknownCost.Seconds()
	}
	return decayed(state, now) * float64(max(inFlight, 0)+1)
}

func pack(mean float64, now time.Duration) uint64 {
	return uint64(math.Float32bits(float32(max(mean, 1e-9))))<<32 | uint64(uint32(now.Milliseconds()))
}

// kept returns the decay factor for state.
func kept(state uint64, now time.Duration) float64 {
	// CPU clocks may differ slightly, so treat a future timestamp as current.
	passed := max(0, time.Duration(int32(uint32(now.Milliseconds())-uint32(state)))*time.Millisecond)
	return math.Exp(-passed.Seconds() / decayTime.Seconds())
}

func decayed(state uint64, now time.Duration) float64 {
	if state == 0 {
		return 0
	}
	return float64(math.Float32frombits(uint32(state>>32))) * kept(state, now)
}
