package health

import (
	"sync"
	"time"
)

// task runs a step function at the time returned by the previous call, and after wakeUp. Calls never overlap. A
// task holds no goroutine between calls, because the stacks of 10,000 watches would take over 100 MB and slow
// down every garbage collection.
type task struct {
	step func() (next time.Time) // zero waits for wakeUp

	mu                      sync.Mutex // guards the fields below; not held during step
	timer                   *time.Timer
	running, woken, stopped bool
	calls                   sync.WaitGroup
}

// start schedules the first call of step.
func (t *task) start(step func() time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.step, t.timer = step, time.AfterFunc(0, t.run)
}

// wakeUp schedules the task to run immediately, or as soon as the current run finishes.
func (t *task) wakeUp() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.woken && !t.running && !t.stopped {
		t.timer.Reset(0)
	}
	t.woken = true
}

// stop cancels future runs of the task and waits for any run in progress to finish.
func (t *task) stop() {
	t.mu.Lock()
	t.stopped = true
	t.timer.Stop()
	t.mu.Unlock()
	t.calls.Wait()
}

func (t *task) run() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.running || t.stopped {
		return
	}
	t.running, t.woken = true, false
	t.calls.Add(1)
	defer t.calls.Done()
	t.mu.Unlock()
	next := t.step()
	t.mu.Lock()
	switch t.running = false; {
	case t.stopped:
	case t.woken:
		t.timer.Reset(0)
	case !next.IsZero():
		t.timer.Reset(time.Until(next))
	}
}
