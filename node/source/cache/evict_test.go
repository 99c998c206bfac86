package cache

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"
)

// Sharding must not hurt a store that has fewer entries than shards, or only a few in each.
func TestScanKeepsPopularAndNewResponses(t *testing.T) {
	const size = 16 << 10
	for _, capacity := range []int{8, 40, 400} {
		s := newTestStore()
		s.maxBytes.Store(int64(capacity) * (size + 1<<10))
		popular := capacity / 4
		for i := range popular {
			download(s, fmt.Sprint("popular", i), size, size).Reset()
		}

		for i := range 5 * capacity {
			download(s, fmt.Sprint("scan", i), size, size).Reset()
			if i%(capacity/4) != 0 {
				continue
			}
			for p := range popular {
				if !isStored(s, fmt.Sprint("popular", p)) {
					t.Fatalf("capacity %d: popular response %d was evicted by scan request %d", capacity, p, i)
				}
			}
		}
		if got := s.Stats().Responses; got < capacity {
			t.Errorf("capacity %d: %d responses are stored", capacity, got)
		}
		if previous := fmt.Sprint("scan", 5*capacity-2); !isStored(s, previous) {
			t.Errorf("capacity %d: the second newest response was evicted", capacity)
		}
	}
}

func TestShardingKeepsTheHitRatio(t *testing.T) {
	const requests = 10_000
	hitRatio := func(capacity int, sharded bool) float64 {
		s := newTestStore()
		s.maxBytes.Store(int64(capacity) * (entryOverhead + 10))
		urls := rand.NewZipf(rand.New(rand.NewPCG(1, 2)), 1.1, 1, uint64(10*capacity))
		hits := 0
		for i := range requests {
			key := fmt.Append(nil, i/(requests/2), urls.Uint64()) // other URLs are popular in the second half
			sh := &s.shards[0]
			if sharded {
				sh = s.shardOf(key)
			}
			if e, _ := sh.get(testRoute, key); e != nil {
				hits++
			} else {
				sh.put(&entry{slot: slot{testRoute, string(key)}, url: string(key)})
			}
		}
		return float64(hits) / requests
	}

	for _, capacity := range []int{10, 50, 500} {
		got, want := hitRatio(capacity, true), hitRatio(capacity, false)
		t.Logf("capacity %d: hit ratio %.3f, and %.3f with one shard", capacity, got, want)
		if got < want-0.03 {
			t.Errorf("capacity %d: sharding lowers the hit ratio by more than 0.03", capacity)
		}
	}
}

func TestLargeResponseEvictsFromAllShards(t *testing.T) {
	const limit = 1 << 20
	s := newTestStore()
	s.maxBytes.Store(limit)
	for i := range 1000 {
		download(s, fmt.Sprint(i), 1000, 1000).Reset()
		isStored(s, fmt.Sprint(i))
	}

	download(s, "large", limit/2, limit/2).Reset()
	if !isStored(s, "large") {
		t.Error("a response of half the limit was not stored")
	}
	if got := s.Stats().Bytes; got > limit || got < limit*9/10 {
		t.Errorf("the store has %d bytes, want almost %d", got, limit)
	}
}

func TestConcurrentUseOnManyCores(t *testing.T) {
	const workers, limit, large = 32, 8 << 20, minFileBody + 1
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(workers))
	s := newTestStore()
	s.maxBytes.Store(limit)
	s.files.maxOpen = min(s.files.maxOpen, 4)

	use := func(url string, size int64) {
		request := hit(s, url)
		if request == nil {
			download(s, url, size, size).Reset()
			return
		}
		defer request.Reset()
		request.reader.File()
		runtime.Gosched() // others may evict, purge or move the body
		if got := bytes.Count(request.reader.rest, []byte{0}); got != int(size) {
			t.Errorf("%s: got %d zeros, want %d", url, got, size)
		}
	}
	var running sync.WaitGroup
	for range workers {
		running.Go(func() {
			for range 300 {
				popular := fmt.Sprint("popular", rand.IntN(8))
				switch n := rand.IntN(100); {
				case n == 0:
					s.removeFunc(func(e *entry) bool { return e.url == popular })
				case n == 1:
					s.shardOf([]byte(popular)).invalidate([]byte(popular))
				case n == 2:
					s.reclaimFiles()
				case n < 50:
					use(popular, large)
				default:
					use(fmt.Sprint(rand.IntN(10_000)), 8<<10)
				}
			}
		})
	}
	running.Wait()

	stats := s.Stats()
	if stats.Evictions == 0 {
		t.Error("nothing was evicted")
	}
	if stats.Bytes > limit {
		t.Errorf("the store has %d bytes, want at most %d", stats.Bytes, limit)
	}
	wantNoLeaks(t, s)
}
