package http2

import (
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/pyserve/pyserve/e2e/testenv"
)

func (w *Workers) idleCount() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.idle)
}

// goroutine returns the name of the goroutine that runs a function, such as "goroutine 7".
func (w *Workers) goroutine() string {
	name := make(chan string)
	w.Go(func() {
		stack := make([]byte, 64)
		before, _, _ := strings.Cut(string(stack[:runtime.Stack(stack, false)]), " [")
		name <- before
	})
	return <-name
}

func TestWorkersAreReused(t *testing.T) {
	var w Workers
	w.Keep(true)
	first := w.goroutine()
	testenv.Eventually(t, "the goroutine is idle", func() bool { return w.idleCount() == 1 })
	if second := w.goroutine(); second != first {
		t.Errorf("%s, then %s", first, second)
	}
	w.Keep(false) // goleak reports any leftover worker
	if third := w.goroutine(); third == first {
		t.Errorf("%s was used after it had to end", first)
	}
	if n := w.idleCount(); n > 0 {
		t.Errorf("%d goroutines wait", n)
	}
}

func TestWorkersRunEverything(t *testing.T) {
	const callers, functions = 8, 2000
	var w Workers
	var ran atomic.Int64
	var calling, running sync.WaitGroup
	running.Add(callers * functions)
	for range callers {
		calling.Go(func() {
			for i := range functions {
				w.Keep(i%50 != 0) // connections come and go concurrently
				w.Go(func() {
					ran.Add(1)
					running.Done()
				})
			}
		})
	}
	calling.Wait()
	running.Wait()
	w.Keep(false)
	if n := ran.Load(); n != callers*functions {
		t.Errorf("%d functions ran", n)
	}
	if n := w.idleCount(); n > 0 {
		t.Errorf("%d goroutines wait", n)
	}
}
