package accesslog

import (
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/nodetest/serialtest"
)

// BenchmarkSerialWriter measures the writer's time per JSON line, including the writes to a file. The lines are
// queued on another core.
func BenchmarkSerialWriter(b *testing.B) {
	if runtime.GOMAXPROCS(0) < 2 {
		b.Skip("needs two cores")
	}
	const entries = 500
	file, err := os.Create(filepath.Join(b.TempDir(), "log"))
	if err != nil {
		b.Fatal(err)
	}
	defer file.Close()
	o := Options{Writer: file, Format: JSON}.withDefaults()
	l := newIdleLog(o)
	w := newWriter(l, o)
	samples := make([]time.Duration, b.N/50+1)

	// Both goroutines spin, because yielding could put them on one core.
	var queued atomic.Bool
	var logging sync.WaitGroup
	logging.Go(func() {
		e := typicalEntry()
		for range samples {
			for range entries {
				l.Log(&e)
			}
			queued.Store(true)
			for queued.Load() {
				continue
			}
		}
	})
	for i := range samples {
		for !queued.Load() {
			continue
		}
		start := time.Now()
		w.drain()
		samples[i] = time.Since(start) / entries
		queued.Store(false)
	}
	logging.Wait()
	serialtest.Report(b, serialtest.Median(samples))
}

// BenchmarkSerialLogQueue reserves space in the queue. Requests copy their lines in parallel.
func BenchmarkSerialLogQueue(b *testing.B) {
	r := newRing(8)
	r.tail.Store(1 << 62) // the ring is never full
	serialtest.Measure(b, func(int) { r.reserve(1) })
}
