package http2

import (
	"slices"
	"sync"
	"time"
)

// Workers runs functions on reusable goroutines, which avoids growing a new stack for each request. It is
// safe for concurrent use. The zero value is ready to use.
type Workers struct {
	mu     sync.Mutex
	keep   bool
	idle   []chan func() // one per idle goroutine; LIFO, so that stacks stay in the CPU cache
	unused int           // number of leading entries in idle that have not run since the timer was set
	timer  *time.Timer   // runs stopUnused; set whenever a goroutine is idle
}

const (
	// maxIdleWorkers limits the stacks of idle goroutines to about 8 MiB.
	maxIdleWorkers = 1024
	// workerIdleTimeout is the idle time after which a goroutine exits. The actual wait is up to twice as long.
	workerIdleTimeout = time.Second
)

// Go calls run in a worker goroutine.
func (w *Workers) Go(run func()) {
	w.mu.Lock()
	last := len(w.idle) - 1
	if last < 0 {
		w.mu.Unlock()
		go w.work(run)
		return
	}
	next := w.idle[last]
	w.idle, w.unused = w.idle[:last], min(w.unused, last)
	w.mu.Unlock()
	next <- run
}

// Keep sets whether idle goroutines are retained.
func (w *Workers) Keep(on bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.keep = on; !on {
		w.stop(len(w.idle))
	}
}

func (w *Workers) stopUnused() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stop(w.unused)
}

// stop stops the n goroutines that have been idle longest, and restarts the timer for the rest. The caller holds mu.
func (w *Workers) stop(n int) {
	for _, next := range w.idle[:n] {
		close(next)
	}
	w.idle = slices.Delete(w.idle, 0, n)
	if w.unused = len(w.idle); w.unused > 0 {
		w.timer.Reset(workerIdleTimeout)
	} else if w.timer != nil {
		w.timer.Stop()
		w.timer = nil
	}
}

func (w *Workers) work(run func()) {
	next := make(chan func(), 1)
	for ok := true; ok; run, ok = <-next {
		run()
		if !w.park(next) {
			return
		}
	}
}

// park adds a goroutine to the idle list. It returns false if the goroutine must exit.
func (w *Workers) park(next chan func()) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.keep || len(w.idle) == maxIdleWorkers {
		return false
	}
	w.idle = append(w.idle, next)
	if w.timer == nil {
		w.unused, w.timer = 1, time.AfterFunc(workerIdleTimeout, w.stopUnused)
	}
	return true
}
