package http2

import "sync"

// Workers runs functions in goroutines that are used again. A new goroutine would copy its stack several times while it grows to what a request needs.
// Its methods may be called concurrently. The zero value is ready to use.
type Workers struct {
	mu   sync.Mutex
	keep bool
	idle []chan func() // each wakes a goroutine. The last one has run last, and its stack is still in the processor's cache
}

// maxIdleWorkers limits the memory of idle goroutines to about 1 MiB.
const maxIdleWorkers = 128

// Go runs a function in another goroutine.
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

// Keep sets whether goroutines wait for further functions.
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
		if !w.rest(next) {
			return
		}
	}
}

// rest makes a goroutine idle. It returns false if the goroutine must end.
func (w *Workers) rest(next chan func()) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.keep || len(w.idle) == maxIdleWorkers {
		return false
	}
	w.idle = append(w.idle, next)
	return true
}
