package retry

import (
	"sync"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func TestBudgetIsAShareOfTheRequests(t *testing.T) {
	for _, c := range []struct{ requests, percent, want int }{
		{0, 20, 10}, {1, 20, 10}, {100, 20, 30}, {1000, 20, 210}, {1000, 0, 10}, {50, 100, 60}, {3, 1000, 40},
	} {
		start := time.Now()
		b := newBudget(start, budgetWindow)
		for i := range c.requests {
			b.addRequest(uint32(i), start)
		}
		got := 0
		for b.acquire(uint32(c.percent), start) {
			got++
		}
		if got != c.want {
			t.Errorf("%d requests, %d %%: %d retries, want %d", c.requests, c.percent, got, c.want)
		}
	}
}

func TestBudgetCountsOnlyRecentRequests(t *testing.T) {
	start := time.Now()
	b := newBudget(start, budgetWindow)
	at := func(d time.Duration) time.Time { return start.Add(d) }
	for range 100 {
		b.addRequest(0, at(0))
	}
	for range 30 {
		if !b.acquire(20, at(budgetWindow/2)) {
			t.Fatal("the requests of the previous half do not count")
		}
	}
	if b.acquire(20, at(budgetWindow-1)) {
		t.Error("the same requests allowed more retries than their share")
	}
	if b.acquire(20, at(budgetWindow)) {
		t.Error("the retries of the previous half do not count")
	}
	for range FreeRetries {
		if !b.acquire(20, at(2*budgetWindow)) {
			t.Fatal("a route without recent requests has no free retries")
		}
	}
	if b.acquire(20, at(2*budgetWindow)) {
		t.Error("requests of an earlier window still count")
	}
}

// A retry is allowed if and only if the retries in the current and previous half-window stay within the
// budget, which is derived from the requests in the same period.
func TestBudgetIsExact(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		start := time.Now()
		b := newBudget(start, budgetWindow)
		percent := uint32(rapid.IntRange(0, 300).Draw(t, "percent"))
		requests, retries := map[uint32]uint64{}, map[uint32]uint64{}
		now := start
		for range rapid.IntRange(1, 30).Draw(t, "steps") {
			now = now.Add(time.Duration(rapid.IntRange(0, int(budgetWindow)).Draw(t, "pause")))
			n := uint32(now.Sub(start)/(budgetWindow/2)) + 1
			for i := range rapid.IntRange(0, 40).Draw(t, "requests") {
				b.addRequest(uint32(i), now)
				requests[n]++
			}
			for range rapid.IntRange(0, 60).Draw(t, "retries") {
				fits := 100*(retries[n]+retries[n-1]+1) <= 100*FreeRetries+(requests[n]+requests[n-1])*uint64(percent)
				if b.acquire(percent, now) != fits {
					t.Fatalf("half %d, requests by half %v, retries by half %v: acquire returned %v", n, requests, retries, !fits)
				}
				if fits {
					retries[n]++
				}
			}
		}
	})
}

func TestBudgetCountsConcurrentRequests(t *testing.T) {
	start := time.Now()
	b := newBudget(start, budgetWindow)
	var all sync.WaitGroup
	for cell := range uint32(8) {
		all.Go(func() {
			for range 1000 {
				b.addRequest(cell/2, start) // two goroutines share a cell
			}
		})
	}
	all.Wait()
	if n := b.requests(b.number(start)); n != 8000 {
		t.Errorf("%d requests, want 8000", n)
	}
}
