package serialtest

import (
	"runtime"
	"sync/atomic"
	"testing"
)

func TestCountShardsSimulatesLargeMachine(t *testing.T) {
	before := runtime.GOMAXPROCS(0)
	if got := CountShards(func() int { return runtime.GOMAXPROCS(0) / 4 }); got != Cores/4 {
		t.Errorf("shards = %d, want %d", got, Cores/4)
	}
	if after := runtime.GOMAXPROCS(0); after != before {
		t.Errorf("GOMAXPROCS = %d afterwards, want %d", after, before)
	}
}

// BenchmarkSerialCounter measures one cache line transfer, the cost of any shared counter.
func BenchmarkSerialCounter(b *testing.B) {
	n := new(struct {
		atomic.Int64
		_ [120]byte
	})
	Measure(b, func(int) { n.Add(1) })
}
