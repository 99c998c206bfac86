package meter

import (
	"fmt"
	"reflect"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

func TestShardCount(t *testing.T) {
	for given, want := range map[int]int{1: 1, 2: 2, 3: 4, 8: 8, 9: 16, 32: 32, 33: 32, 1 << 20: 32} {
		if got := shardsFor(given); got != want {
			t.Errorf("%d shards become %d, want %d", given, got, want)
		}
	}
	if got := shardsFor(0); got < min(runtime.GOMAXPROCS(0), maxShards) {
		t.Errorf("%d shards for %d cores", got, runtime.GOMAXPROCS(0))
	}
}

func TestShardsShareNoCacheLine(t *testing.T) {
	const line = 64
	s := newSet(t, Options{Shards: maxShards})
	r := s.Route("/")
	for i := range uint32(maxShards) {
		if address := reflect.ValueOf(r.shardCounters(i)).Pointer(); address%line != 0 {
			t.Errorf("cell %d begins at %#x", i, address)
		}
		if address := reflect.ValueOf(&s.gauges[i]).Pointer(); address%line != 0 {
			t.Errorf("load %d begins at %#x", i, address)
		}
	}
	for _, size := range []uintptr{reflect.TypeFor[shardCounters]().Size(), reflect.TypeFor[gaugeCounters]().Size()} {
		if size%line != 0 {
			t.Errorf("a size of %d", size)
		}
	}
}

// Counters never decrease, the count of a histogram is the sum of its buckets, and gauges are not negative.
func TestConcurrentCountAndCollect(t *testing.T) {
	const workers, requests = 8, 2000
	s := newSet(t, Options{Shards: 4})
	registry := registered(t, s)
	var counting sync.WaitGroup
	for worker := range uint32(workers) {
		counting.Go(func() { countAll(s, worker, requests) })
	}
	done := make(chan struct{})
	go func() { counting.Wait(); close(done) }()
	before := map[string]float64{}
	for running := true; running; {
		select {
		case <-done:
			running = false
		default:
		}
		before = compareScrape(t, registry, before)
	}
	sums := map[string]float64{}
	for name, value := range before {
		family, _, _ := strings.Cut(name, " ")
		sums[family] += value
	}
	for _, family := range []string{"requests_total", "client_connections_total", "retries_total", "request_failures_total"} {
		if got := sums["pyserve_"+family]; got != workers*requests {
			t.Errorf("%s is %v, want %d", family, got, workers*requests)
		}
	}
}

func countAll(s *Set, worker uint32, requests int) {
	for i := range requests {
		r := s.Route(fmt.Sprintf("/%d", i%3))
		s.AddConnections(worker, 1)
		s.AddInFlight(worker, 1)
		r.Ended(worker, 100*(i%6), time.Duration(i)*time.Millisecond, 1, 2)
		r.Retried(worker)
		r.Failed(worker, i%4)
		s.Rejected(i%2, i%3)
		s.AddInFlight(worker+1, -1)
		s.AddConnections(worker+1, -1)
	}
}

// compareScrape checks a scrape against the previous one and returns its counters by name and labels.
func compareScrape(t *testing.T, g prometheus.Gatherer, before map[string]float64) map[string]float64 {
	t.Helper()
	families, err := g.Gather()
	if err != nil {
		t.Fatal(err)
	}
	now := map[string]float64{}
	for _, family := range families {
		for _, m := range family.Metric {
			name := fmt.Sprint(family.GetName(), " ", m.Label)
			switch {
			case m.GetGauge().GetValue() < 0:
				t.Fatalf("%s is %v", name, m.GetGauge().GetValue())
			case m.Counter != nil:
				now[name] = m.GetCounter().GetValue()
			case m.Histogram != nil:
				h, below := m.GetHistogram(), uint64(0)
				for _, b := range h.Bucket {
					// The counts are unsigned: a bucket below the previous one would wrap around to a huge number.
					now[fmt.Sprint(name, b.GetUpperBound())] = float64(b.GetCumulativeCount() - below)
					below = b.GetCumulativeCount()
				}
				if h.GetSampleCount() < below {
					t.Fatalf("%s counts %d, and its buckets %d", name, h.GetSampleCount(), below)
				}
				now[name+" longer"], now[name+" sum"] = float64(h.GetSampleCount()-below), h.GetSampleSum()
			}
		}
	}
	for name, value := range before {
		if now[name] < value {
			t.Fatalf("%s fell from %v to %v", name, value, now[name])
		}
	}
	return now
}

func TestConcurrentForgetAndCount(t *testing.T) {
	s := newSet(t, Options{Shards: 2})
	registry := registered(t, s)
	var counting sync.WaitGroup
	for worker := range uint32(4) {
		counting.Go(func() {
			for range 500 {
				r := s.Route("/")
				s.Forget("/")
				r.Ended(worker, 200, time.Millisecond, 1, 1)
				series(t, registry, "")
			}
		})
	}
	counting.Wait()
}
