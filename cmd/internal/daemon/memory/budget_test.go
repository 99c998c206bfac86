package memory

import (
	"log/slog"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/pyserve/pyserve/node/budget"
)

func TestMemoryBudget(t *testing.T) {
	t.Setenv("GOMEMLIMIT", "")
	machine := fstest.MapFS{"proc/meminfo": {Data: []byte("MemTotal:       16777216 kB\nMemFree: 1 kB\n")}}
	container := fstest.MapFS{
		"proc/meminfo": machine["proc/meminfo"], "proc/self/cgroup": {Data: []byte("0::/\n")},
		"sys/fs/cgroup/memory.max": {Data: []byte("536870912\n")},
	}
	for _, test := range []struct {
		flag   string
		system fstest.MapFS
		want   int64
		warns  bool
	}{
		{"", machine, 10 << 30, false}, {"", container, 320 << 20, false}, {"", nil, 5 << 30, false},
		{"1GiB", machine, 1 << 30, false}, {"64 mi", machine, 64 << 20, false}, {"20000000", machine, 20_000_000, false},
		{"1GiB", container, 1 << 30, true},
	} {
		var log strings.Builder
		b, err := NewBudget(test.flag, test.system, slog.New(slog.NewTextHandler(&log, nil)))
		if err != nil {
			t.Fatalf("%q: %v", test.flag, err)
		}
		if b.Limit() != test.want {
			t.Errorf("%q: got %d, want %d", test.flag, b.Limit(), test.want)
		}
		if got := log.Len() > 0; got != test.warns {
			t.Errorf("%q: warning = %t, want %t", test.flag, got, test.warns)
		}
	}
	for _, flag := range []string{"0", "512", "-1GiB", "1GB", "1G", "1.5GiB", "much", "99999999999TiB", "99999999999999999999"} {
		if _, err := NewBudget(flag, machine, slog.New(slog.DiscardHandler)); err == nil {
			t.Errorf("%q was accepted, want an error", flag)
		}
	}
}

func TestGCPercentFallsOnlyForLargeBuffers(t *testing.T) {
	for used, want := range map[budget.Amounts]int{
		{}: 100, {budget.Requests: 290 << 20}: 100, {budget.Windows: 160 << 20}: 50, {budget.Bodies: 400 << 20}: 25,
	} {
		if got := gcPercent(largeBuffers(used), 300<<20); got != want {
			t.Errorf("%v of 300 MiB: got %d, want %d", used, got, want)
		}
	}
}

func TestGCPercentFollowsPointerFreeData(t *testing.T) {
	for _, c := range []struct {
		pointerFree, live int64
		want              int
	}{
		{-1 << 20, 20 << 20, 100}, {6 << 20, 7 << 20, 100}, {10 << 20, 1 << 30, 100},
		{10 << 20, 20 << 20, 50}, {19 << 20, 20 << 20, 25}, {10 << 20, 0, 25},
	} {
		if got := gcPercent(c.pointerFree, c.live); got != c.want {
			t.Errorf("%d of %d bytes: got %d, want %d", c.pointerFree, c.live, got, c.want)
		}
	}
}

func TestGCPercentOfAFullCache(t *testing.T) {
	const cached = 100 << 20
	other := estimateOther(minHeap, 40<<20) // one collection with many evictions
	if got := cacheGCPercent(cached, other); got != 13 {
		t.Errorf("after one large sample: got %d, want 13", got)
	}
	for range 20 {
		other = estimateOther(other, 40<<20)
	}
	if full, empty := cacheGCPercent(cached, other), cacheGCPercent(0, other); full != 35 || empty != 100 {
		t.Errorf("with 40 MiB of other data: got %d, and %d without a cache; want 35 and 100", full, empty)
	}
}

func TestQuietGCPercent(t *testing.T) {
	for _, c := range []struct {
		perSecond, live int64
		want            int
	}{
		{0, 8 << 20, 100}, {0, 20 << 20, 10}, {2 << 20, 1 << 30, 10}, {13 << 20, 1 << 30, 50}, {1 << 30, 1 << 30, 100},
	} {
		if got := quietGCPercent(c.perSecond, c.live); got != c.want {
			t.Errorf("%d bytes/s with %d live bytes: got %d, want %d", c.perSecond, c.live, got, c.want)
		}
	}
}

func TestAllocationRate(t *testing.T) {
	var r allocationRate
	var total uint64
	now := time.Now()
	for _, want := range []int64{1000, 100} {
		var got int64
		for range 4 * 60 {
			total, now = total+uint64(want/4), now.Add(time.Second/4)
			got = r.update(total, now)
		}
		if got < want || got > want*11/10 {
			t.Errorf("after a minute: got %d bytes/s, want about %d", got, want)
		}
	}
}
