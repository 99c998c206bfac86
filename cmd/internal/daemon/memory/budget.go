// Package memory sizes a node's memory budget and tunes the garbage collector for the host or container.
// Package budget enforces the budget.
package memory

import (
	"context"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"regexp"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"strconv"
	"strings"
	"time"

	"github.com/pyserve/pyserve/node/budget"
)

const (
	// minBudget is the minimum --max-memory.
	minBudget = 16 << 20
	// assumedMemory is the memory size assumed on systems without /proc/meminfo.
	assumedMemory = 8 << 30
	// minHeap is the runtime's smallest heap goal.
	minHeap = 4 << 20
)

// NewBudget returns the memory budget for a --max-memory value; "" selects the default.
func NewBudget(flag string, system fs.FS, logger *slog.Logger) (*budget.Budget, error) {
	available := min(cgroupLimit(system), machineMemory(system))
	if flag == "" {
		if os.Getenv("GOMEMLIMIT") != "" {
			available = min(available, debug.SetMemoryLimit(-1))
		}
		// Budget 5/8 of the available memory. The rest is for the config, idle connections, garbage and kernel
		// socket buffers.
		return budget.New(max(available/8*5, minBudget), budget.DefaultCap), nil
	}
	limit, ok := ParseSize(flag)
	switch {
	case !ok:
		return nil, fmt.Errorf("invalid --max-memory %q: expected an integer in MiB or GiB, such as 512MiB", flag)
	case limit < minBudget:
		return nil, fmt.Errorf("--max-memory must be at least %dMiB, not %s", minBudget>>20, flag)
	case limit > available/4*3:
		logger.Warn("--max-memory leaves little headroom; the process may be killed under load",
			"max_memory_mib", limit>>20, "available_mib", available>>20)
	}
	return budget.New(limit, max(budget.DefaultCap, limit/4)), nil
}

var sizePattern = regexp.MustCompile(`(?i)^([0-9]+) *(?:b|([kmgt])ib?)?$`)

// ParseSize parses a number of bytes. Like the config file, it rejects the ambiguous units MB and GB.
func ParseSize(text string) (int64, bool) {
	m := sizePattern.FindStringSubmatch(text)
	if m == nil {
		return 0, false
	}
	shift := 0
	if m[2] != "" {
		shift = 10 * (1 + strings.Index("kmgt", strings.ToLower(m[2])))
	}
	n, err := strconv.ParseInt(m[1], 10, 64)
	return n << shift, err == nil && n <= math.MaxInt64>>8>>shift // leaves room for the budget's arithmetic
}

// machineMemory returns the physical memory in bytes.
func machineMemory(system fs.FS) int64 {
	info, _ := fs.ReadFile(system, "proc/meminfo") // Linux only
	var kib int64
	if _, err := fmt.Sscanf(string(info), "MemTotal: %d kB", &kib); err != nil {
		return assumedMemory
	}
	return kib << 10
}

// TuneGC keeps the process's memory use close to the budgeted amount until ctx is done. By default, Go lets
// garbage grow to the size of the live heap, and an idle process retains that garbage for minutes.
// offered signals the arrival of a bundle. A small change is served within one interval, and a
// collection should not delay it.
func TuneGC(ctx context.Context, b *budget.Budget, offered <-chan struct{}) {
	const interval, trimAbove = 250 * time.Millisecond, 32 << 20
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	samples := []metrics.Sample{
		{Name: "/gc/heap/live:bytes"}, {Name: "/gc/heap/allocs:bytes"}, {Name: "/gc/scan/heap:bytes"},
	}
	var rate allocationRate
	percent, tunes := 100, os.Getenv("GOGC") == ""
	collected := nextCollection()
	other := int64(minHeap) // live data excluding the cache
	var pointerFree int64   // live data that the last collection did not have to scan
	var peak int64
	var busy time.Time // when usage was last near its peak
	var lastOffer time.Time
	for {
		var fresh bool
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		case <-offered:
			lastOffer = time.Now()
		case <-collected: // a cache can fill within one interval
			collected, fresh = nextCollection(), true
		}
		used, _ := b.Usage()
		metrics.Read(samples)
		heap, cached := int64(samples[0].Value.Uint64()), b.CachedOnHeap()
		if fresh {
			other = estimateOther(other, heap-cached)
			pointerFree = heap - int64(samples[2].Value.Uint64())
		}

		p := min(gcPercent(largeBuffers(used), heap), cacheGCPercent(cached, other))
		perSecond := rate.update(samples[1].Value.Uint64(), time.Now())
		if time.Since(lastOffer) >= interval {
			p = min(p, gcPercent(pointerFree, heap), quietGCPercent(perSecond, heap))
		}
		if tunes && p != percent {
			percent = p
			debug.SetGCPercent(p)
		}

		if peak = max(peak, used.Total()); used.Total() > peak/4 {
			busy = time.Now()
		} else if peak > trimAbove && time.Since(busy) > 5*time.Second {
			peak = 0
			runtime.GC() // pools keep their buffers for two collections
			debug.FreeOSMemory()
		}
	}
}

// gcPercent returns a GOGC value that falls from 100 to 25 as data without pointers comes to dominate
// the heap. Such data is not scanned, so the additional collections are cheap.
func gcPercent(pointerFree, live int64) int {
	if pointerFree < 2*minHeap {
		return 100
	}
	return 100 - 5*int(min(15, 20*pointerFree/max(live, 1)))
}

// largeBuffers returns the size of the budgeted buffers, which can grow a lot between two collections.
func largeBuffers(used budget.Amounts) int64 {
	if buffers := used.Total() - used[budget.Requests]; buffers >= 32<<20 {
		return buffers
	}
	return 0
}

// quietGCPercent returns a GOGC value that falls from 100 to 10 for a large heap, such as that of thousands of routes,
// while few bytes are allocated per second. Marking takes about 1 ms per MiB, so it costs at most 3% of a core.
func quietGCPercent(perSecond, live int64) int {
	if live < 12<<20 {
		return 100
	}
	return 10 * int(min(10, 1+perSecond/(3<<20)))
}

// allocationRate is an exponential moving average of the bytes allocated per second.
type allocationRate struct {
	total  uint64
	at     time.Time
	recent float64
}

// update returns the rate, given the total number of bytes allocated so far.
func (r *allocationRate) update(total uint64, now time.Time) int64 {
	const window = 4 // seconds
	r.recent = r.recent*math.Exp(-now.Sub(r.at).Seconds()/window) + float64(total-r.total)
	r.total, r.at = total, now
	return int64(r.recent / window)
}

// cacheGCPercent returns the GOGC value that limits garbage to a tenth of the cache plus the size of the other
// live data. Otherwise a full cache would use twice its configured size.
func cacheGCPercent(cached, other int64) int {
	return int(100 * (other + cached/10) / (other + cached))
}

// estimateOther returns the new estimate of live heap data outside the cache. The estimate rises slowly, because
// a sample includes cached responses that were evicted during the garbage collection.
func estimateOther(previous, sample int64) int64 {
	return max(min(sample, previous+previous/8), minHeap)
}

// nextCollection returns a channel that is closed after the next garbage collection.
func nextCollection() <-chan struct{} {
	done := make(chan struct{})
	runtime.AddCleanup(new(*byte), func(c chan struct{}) { close(c) }, done) // a pointer avoids the tiny allocator
	return done
}
