package meter

import (
	"sync"
	"testing"
	"time"
)

func TestAttemptsAreCountedByResultAndDuration(t *testing.T) {
	var a Attempts
	if a.Used() {
		t.Error("used before the first attempt")
	}
	var group sync.WaitGroup
	for shard := range uint32(100) {
		group.Go(func() {
			for _, status := range []int{101, 200, 304, 404, 502, 0} {
				a.Ended(shard, status, 2*time.Millisecond)
			}
			a.Ended(shard, 200, time.Hour)
		})
	}
	group.Wait()
	c := Counts{Requests: 1} // from another backend with the same address
	a.AddTo(&c)
	if !a.Used() || c.Requests != 701 || c.ClientErrors != 100 || c.Errors != 200 || c.Buckets[1] != 600 || c.Buckets[len(bounds)] != 100 {
		t.Errorf("got %+v", c)
	}
}

func BenchmarkAttempts(b *testing.B) {
	var a Attempts
	b.ReportAllocs()
	for b.Loop() {
		a.Ended(0, 200, 1200*time.Microsecond)
	}
}
