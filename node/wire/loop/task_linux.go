package loop

import (
	"iter"
	"sync/atomic"

	"github.com/pyserve/pyserve/node/wire/batch"
)

// Task is a coroutine that serves a connection or a request. While it runs, its loop waits, so the task must call Leave
// or Offload before it blocks or computes for long. Only the task may call its methods until it has left; after that,
// any goroutine may call them. A nil Task has left.
//
// A Task whose function returns on its loop is reused, and must not be called afterwards.
type Task struct {
	loop    *loop
	resume  func() (struct{}, bool)
	stop    func()
	yield   func(struct{}) bool
	stalled atomic.Pointer[func(still func() bool)] // see Options.Inspect
	state   state
	job

	// The operation for which the task has yielded. socket is nil if the task wants to run outside the loop.
	socket   *Socket
	op       Op
	result   Result
	transfer batch.Transfer

	round uint64 // the loop's round in which the task last ran
	turns int    // number of times that it ran in that round
}

// job is what a task has to do.
type job struct {
	f        func(*Task) // nil while the task is idle
	gate     *Gate       // learns whether f stays on the loop; may be nil
	resident bool        // from Set.Run
}

type state uint8

const (
	onLoop state = iota
	offloaded
	left
)

func newTask(l *loop) *Task {
	t := &Task{loop: l}
	t.resume, t.stop = iter.Pull(t.run)
	return t
}

// run runs jobs until one leaves the loop or the task is stopped.
func (t *Task) run(yield func(struct{}) bool) {
	if t.yield = yield; t.loop.inspect != nil {
		stalled := t.loop.inspect()
		t.stalled.Store(&stalled)
	}
	defer func() {
		if t.f != nil { // runtime.Goexit must not end the loop's goroutine
			t.Leave()
		}
	}()
	for {
		if t.f(t); t.state != onLoop {
			return
		}
		if !t.loop.hasIdle.Load() { // first, so that the loop never looks unused to the monitor
			t.loop.hasIdle.Store(true)
		}
		t.loop.count(&t.job, -1)
		t.gate.record(true)
		if t.job, t.socket = (job{}), nil; !yield(struct{}{}) {
			return
		}
	}
}

// evict makes a task that has yielded continue outside its loop. The caller must not use t afterwards.
func (t *Task) evict() {
	if t.f == nil {
		t.stop()
		return
	}
	t.gate.record(false)
	if t.gate = nil; t.state == onLoop {
		t.setLeft()
	}
	go t.drive() // whoever started the job waits for it
}

// drive runs the task until it ends or returns from Offload.
func (t *Task) drive() {
	if _, returns := t.resume(); returns && !t.loop.resumeLater(t) {
		t.evict()
	}
}

func (t *Task) setLeft() {
	t.state = left
	t.loop.count(&t.job, -1)
}

// OnLoop reports whether the task is running on its loop.
func (t *Task) OnLoop() bool { return t != nil && t.state == onLoop }

// Stay is called between requests by a task from Run. It returns false if the task should end, because it has left
// its loop, its loop has too many tasks, or the load is too low.
func (t *Task) Stay() bool {
	return t.OnLoop() && (t.loop.surplus.Load() <= 0 || t.loop.surplus.Add(-1) < 0)
}

// Home returns the number of the task's loop, starting at 1, or 0 if the task is not on its loop.
func (t *Task) Home() int {
	if !t.OnLoop() {
		return 0
	}
	return t.loop.number
}

// Leave makes the task an ordinary goroutine for the rest of its life.
func (t *Task) Leave() {
	switch {
	case t.OnLoop():
		t.socket = nil
		t.yield(struct{}{})
	case t != nil && t.state == offloaded:
		t.setLeft()
	}
}

// Offload calls f outside the loop, and then returns to the loop unless f has called Leave.
func (t *Task) Offload(f func()) {
	if !t.OnLoop() {
		f()
		return
	}
	t.state, t.socket = offloaded, nil
	t.yield(struct{}{})
	if f(); t.state == offloaded {
		t.state = onLoop
		t.yield(struct{}{})
	}
}
