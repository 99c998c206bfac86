package http2

import "sync"

// Workers runs functions on reusable goroutines, which avoids growing a new stack for each request. It is
// safe for concurrent use. The zero value is ready to use.
type Workers struct {
	mu   sync.Mutex
	keep bool
	idle []chan func() // one per idle goroutine; LIFO, so that stacks stay in the CPU cache
}

// maxIdleWorkers is the maximum number of idle worker goroutines. It limits their memory use to about 1 MiB.
const maxIdleWorkers = 128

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
	w.idle = w.idle[:last]
	w.mu.Unlock()
	next <- run
}

// Keep sets whether idle goroutines are retained.
func (w *Workers) Keep(on bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.keep = on; on {
		return
	}
	for _, next := range w.idle {
		close(next)
	}
	w.idle = nil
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
	return true
}
