package bundle

import (
	"slices"
	"time"
)

const (
	// maxBurst is the maximum time between pauses, and pauseTime is the minimum duration of a pause.
	maxBurst  = time.Millisecond
	pauseTime = 50 * time.Microsecond
	// stepsPerCheck is the number of steps between clock reads.
	stepsPerCheck = 16
)

// Pace throttles work on whole bundles so that it does not delay requests. A CPU-bound goroutine holds its
// processor for 10 ms, and nothing polls the network while all processors are busy. Yielding does not help,
// because the scheduler immediately resumes the only runnable goroutine. The zero value is ready to use by
// one goroutine.
type Pace struct {
	steps uint32
	since time.Time
}

// Step must be called after each small unit of work. It sleeps occasionally.
func (p *Pace) Step() {
	if p.steps++; p.steps%stepsPerCheck == 0 {
		p.LongStep()
	}
}

// LongStep is like Step, but for a unit of work that may take as long as maxBurst.
func (p *Pace) LongStep() {
	switch now := time.Now(); {
	case p.since.IsZero():
		p.since = now
	case now.Sub(p.since) > maxBurst:
		time.Sleep(pauseTime)
		p.since = time.Now()
	}
}

// clonePaced is like [slices.Clone], but pauses occasionally.
func clonePaced[E any](s []E) []E {
	clone := make([]E, 0, len(s))
	var pace Pace
	for piece := range slices.Chunk(s, 1<<10) {
		pace.LongStep()
		clone = append(clone, piece...)
	}
	return clone
}

// sortPaced is like [slices.SortFunc], but pauses occasionally. It is fastest if s is already sorted.
func sortPaced[E any](s []E, compare func(a, b E) int) {
	var pace Pace
	paced := func(a, b E) int {
		pace.Step()
		return compare(a, b)
	}
	if !slices.IsSortedFunc(s, paced) {
		slices.SortFunc(s, paced)
	}
}
