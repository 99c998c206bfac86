// Package serialtest measures serial time: the time for which a request occupies a resource that all cores share.
// The CPU time of a request divided by its serial time is the number of cores that saturate one shard of the resource.
package serialtest

import (
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// Cores is the size of the machine for which shards are counted.
const Cores = 32

// Shards is the number of independent parts of a resource on a machine with [Cores] cores.
type Shards int

// CountShards calls count with GOMAXPROCS set to [Cores]. The function must get its result from the code under
// test, for example by constructing the resource. The benchmark then measures a single shard:
//
//	shards := serialtest.CountShards(func() int { return len(newTable().shards) })
//	shards.Measure(b, steps...)
func CountShards(count func() int) Shards {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(Cores))
	return Shards(count())
}

// Measure is [Shards.Measure] for a resource that is not sharded.
func Measure(b *testing.B, steps ...func(core int)) { Shards(1).Measure(b, steps...) }

// Report is [Shards.Report] for a resource that is not sharded.
func Report(b *testing.B, d time.Duration) { Shards(1).Report(b, d) }

// Measure reports the serial time of a request that consists of steps, each of which takes a lock or writes shared
// memory. Two cores, numbered 0 and 1, take turns at each step. A step therefore never waits, but finds the shared
// cache lines on another core, as it would on a large machine. Both cores must use the same shard. A step that
// all shards share needs a benchmark of its own.
func (s Shards) Measure(b *testing.B, steps ...func(core int)) {
	if runtime.GOMAXPROCS(0) < 2 {
		b.Skip("needs two cores")
	}
	steps = append([]func(int){func(int) {}}, steps...) // the first step measures the clock
	turn := new(struct {
		atomic.Int64
		_ [120]byte
	})
	var sums [2]time.Duration
	var running sync.WaitGroup
	for core := range sums {
		running.Go(func() {
			samples := make([][]time.Duration, len(steps))
			for i := range b.N * len(steps) {
				for turn.Load() != int64(2*i+core) {
					continue // yielding could put both goroutines on one core
				}
				step, start := i%len(steps), time.Now()
				steps[step](core)
				samples[step] = append(samples[step], time.Since(start))
				turn.Add(1)
			}
			clock := Median(samples[0])
			for _, times := range samples[1:] {
				sums[core] += Median(times) - clock
			}
		})
	}
	running.Wait()
	s.Report(b, (sums[0]+sums[1])/2)
}

// Median sorts samples and returns their median, which preemption does not affect.
func Median(samples []time.Duration) time.Duration {
	slices.Sort(samples)
	return samples[len(samples)/2]
}

// Report reports, in place of ns/op, the serial time d on one shard, the number of shards, and the request rate
// that saturates all shards if the load is even.
func (s Shards) Report(b *testing.B, d time.Duration) {
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(float64(d), "serial-ns/op")
	b.ReportMetric(float64(s), "shards")
	b.ReportMetric(float64(s)/max(d, 1).Seconds(), "max-req/s")
}
