package concurrency

import "math"

const (
	// smoothing is the weight of the latest sample in the moving averages of demand.
	smoothing = 0.25
	// peakDecay is the factor by which the peak demand decays with each sample.
	peakDecay = 0.95
	// negligible is the demand below which a node needs no slot.
	negligible = 0.05
	// burstDiscount is the part of rejected demand that is ignored if requests are shorter than a report interval.
	// Shares cannot follow such bursts, so a slot granted for them would be idle half of the time.
	burstDiscount = 0.5
)

// Usage is a sample of a limit's usage on this node.
type Usage struct {
	InFlight, Pending int
	// Admitted and Rejected are running totals.
	Admitted, Rejected uint64
}

// demand estimates how many slots a node would use if it had no limit.
type demand struct {
	last                                  Usage
	sampled                               bool
	inFlight, pending, admitted, rejected float64 // moving averages; the last two per sample
	peak                                  float64
}

// sample adds a sample and returns the average and peak demand.
func (d *demand) sample(u Usage) (average, peak uint32) {
	if !d.sampled || u.Admitted < d.last.Admitted || u.Rejected < d.last.Rejected {
		d.last, d.sampled = u, true
	}
	rejected := float64(u.Rejected - d.last.Rejected)
	d.inFlight += smoothing * (float64(u.InFlight) - d.inFlight)
	d.pending += smoothing * (float64(u.Pending) - d.pending)
	d.admitted += smoothing * (float64(u.Admitted-d.last.Admitted) - d.admitted)
	d.rejected += smoothing * (rejected - d.rejected)
	d.last = u

	// By Little's law, a rejected request would have held a slot for this fraction of an interval.
	duration := 1.0
	if d.admitted > d.inFlight {
		duration = d.inFlight / d.admitted
	}
	d.peak = max(d.peak*peakDecay, float64(u.InFlight+u.Pending)+math.Ceil(rejected*max(duration, negligible)))
	mean := d.inFlight + d.pending + d.rejected*duration
	if duration < 1 {
		mean -= burstDiscount * d.rejected * duration
	}
	// Round down, unless close to the next integer: a slot that is idle most of the time is better used by a
	// busy node.
	return slots(max(min(mean, 1), math.Floor(mean+0.2))), slots(d.peak)
}

func slots(demand float64) uint32 { return uint32(min(math.Ceil(demand-negligible), math.MaxInt32)) }
