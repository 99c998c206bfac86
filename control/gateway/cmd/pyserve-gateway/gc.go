package main

import (
	"context"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

const (
	// gcPercent is below Go's default, because most of the heap is long-lived. It leaves room for one
	// change on top of the garbage that a pause tolerates.
	gcPercent = 50
	// A pause is an interval in which the process allocates less than pauseBytes.
	pauseInterval, pauseBytes = 250 * time.Millisecond, 1 << 20
	// minGarbage is the least garbage that is worth an additional collection.
	minGarbage = 8 << 20
)

// tuneGC collects garbage in the pauses between changes, until stop is called. With thousands of
// routes, a collection takes longer than the translation that would trigger it.
func tuneGC(ctx context.Context) (stop func()) {
	debug.SetGCPercent(gcPercent)

	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		collectInPauses(ctx, readHeap, debug.FreeOSMemory)
	}()
	return func() {
		cancel()
		<-done
	}
}

// heapSizes are in bytes.
type heapSizes struct {
	allocated uint64 // since the process started
	live      uint64 // at the last collection
	current   uint64 // including garbage
}

func readHeap() heapSizes {
	samples := []metrics.Sample{
		{Name: "/gc/heap/allocs:bytes"},
		{Name: "/gc/heap/live:bytes"},
		{Name: "/memory/classes/heap/objects:bytes"},
	}
	metrics.Read(samples)
	return heapSizes{samples[0].Value.Uint64(), samples[1].Value.Uint64(), samples[2].Value.Uint64()}
}

// collectInPauses calls collect in a pause if the heap has grown by an eighth.
func collectInPauses(ctx context.Context, read func() heapSizes, collect func()) {
	ticker := time.NewTicker(pauseInterval)
	defer ticker.Stop()

	previous := read()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}

		heap := read()
		isPause := heap.allocated-previous.allocated < pauseBytes
		if isPause && heap.current > heap.live+max(heap.live/8, minGarbage) {
			collect()
		}
		previous = heap
	}
}
