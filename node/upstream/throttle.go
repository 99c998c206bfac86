package upstream

import (
	"sync"
	"time"
)

const (
	// maxImmediate is the maximum number of endpoints for which a change is applied synchronously. Changes to
	// larger sets are coalesced, since each takes linear time.
	maxImmediate = 256
	// After each run, a throttle pauses for pauseFactor times the run's duration, clamped to [minPause,
	// maxPause].
	minPause, maxPause = 100 * time.Millisecond, 400 * time.Millisecond
	pauseFactor        = 50
)

// throttle runs a function in the background, coalescing repeated requests to run it.
type throttle struct {
	run     func()
	running sync.WaitGroup

	mu        sync.Mutex // guards the fields below; a leaf lock
	timer     *time.Timer
	scheduled bool // a run is pending or in progress
	again     bool // schedule was called since the last run began
	stopped   bool
	next      time.Time // the earliest start of the next run
}

// schedule ensures that a run starts after schedule is called. Unless a run is already pending, the run is
// delayed by at least delay.
func (t *throttle) schedule(delay time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.again = true
	if !t.scheduled {
		t.start(delay)
	}
}

// start schedules the next call after at least delay, unless the throttle is stopped. The caller holds mu.
func (t *throttle) start(delay time.Duration) {
	if t.scheduled = !t.stopped; t.scheduled {
		t.running.Add(1)
		t.timer = time.AfterFunc(max(delay, time.Until(t.next)), t.fire)
	}
}

func (t *throttle) fire() {
	defer t.running.Done()
	t.mu.Lock()
	t.again = false
	t.mu.Unlock()
	begin := time.Now()
	t.run()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.scheduled, t.next = false, time.Now().Add(min(max(pauseFactor*time.Since(begin), minPause), maxPause))
	if t.again {
		t.start(0)
	}
}

// stop cancels future runs and waits for the current one.
func (t *throttle) stop() {
	t.mu.Lock()
	t.stopped = true
	if t.timer != nil && t.timer.Stop() {
		t.running.Done()
	}
	t.mu.Unlock()
	t.running.Wait()
}
