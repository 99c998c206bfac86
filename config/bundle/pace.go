package bundle

import "time"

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
