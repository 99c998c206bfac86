package recentrequests

import (
	"fmt"
	"math"
	"sync"
	"testing"
	"time"
)

// offer offers a request to the sample, and keeps it if it is chosen.
func offer(s *Sample, m *Mark, connection uint32, at time.Time, key string) {
	if c := s.Pick(m, connection, at); c.Kept() {
		s.Keep(c, at, []byte(key))
	}
}

// sums returns the count and the total weight of the samples for each key.
func sums(s *Sample, now time.Time) (count, weight map[string]float64) {
	count, weight = map[string]float64{}, map[string]float64{}
	keys, _ := s.All(now)
	for w, key := range keys {
		count[string(key)]++
		weight[string(key)] += float64(w)
	}
	return count, weight
}

func TestLowTrafficIsKeptInFull(t *testing.T) {
	s, m := New(), &Mark{}
	for i := range 500 {
		offer(s, m, uint32(i), s.start.Add(time.Duration(i)*time.Second), fmt.Sprint(i))
	}
	count, weight := sums(s, s.start.Add(500*time.Second))
	if len(count) != 500 || len(weight) != 500 || weight["7"] != 1 {
		t.Errorf("%d of 500 requests are kept, one with the weight %v", len(count), weight["7"])
	}
}

func TestWeightsMatchTrafficShares(t *testing.T) {
	s, busy, other, rare := New(), &Mark{}, &Mark{}, &Mark{}
	const minutes, perMinute = 5, 20_000
	for i := range minutes * perMinute {
		at := s.start.Add(time.Duration(i) * time.Minute / perMinute)
		switch {
		case i%perMinute == 17:
			offer(s, rare, uint32(i), at, "rare")
		case i%10 == 0:
			offer(s, other, uint32(i), at, "other with a longer key")
		default:
			offer(s, busy, uint32(i), at, "busy")
		}
	}
	count, weight := sums(s, s.start.Add(minutes*time.Minute-1))
	if count["rare"] != minutes || weight["rare"] != minutes {
		t.Errorf("the rare route has %v keys that stand for %v requests, want one a minute", count["rare"], weight["rare"])
	}
	for key, want := range map[string]float64{"busy": 0.9 * minutes * perMinute, "other with a longer key": 0.1 * minutes * perMinute} {
		if math.Abs(weight[key]/want-1) > 0.4 { // the standard deviation is about 6 %
			t.Errorf("%s: the keys stand for %v requests, want about %v", key, weight[key], want)
		}
	}
}

func TestMemoryIsBounded(t *testing.T) {
	s, key := New(), string(make([]byte, 1000))
	for i := range 2 * 60 * 300 {
		offer(s, &Mark{}, uint32(i), s.start.Add(time.Duration(i)*time.Minute/300), key)
	}
	size := 0
	for i := range s.ring {
		size += cap(s.ring[i].first) + cap(s.ring[i].others)
	}
	if most := minutes * 2 * (firstBytes + otherBytes); size > most {
		t.Errorf("the keys take %d bytes, want at most %d", size, most)
	}
	offer(s, &Mark{}, 0, s.start.Add(4*time.Hour), string(make([]byte, maxKey+1)))
	if count, _ := sums(s, s.start.Add(4*time.Hour)); len(count) != 0 {
		t.Error("a very long key is kept")
	}
}

func TestKeysAreForgottenAfterAnHour(t *testing.T) {
	s, m := New(), &Mark{}
	offer(s, m, 0, s.start, "old")
	offer(s, m, 0, s.start.Add(30*time.Minute), "young")
	if _, span := s.All(s.start.Add(30 * time.Minute)); span != 30*time.Minute {
		t.Errorf("the sample spans %s", span)
	}
	later := s.start.Add(MaxAge + time.Minute)
	if count, _ := sums(s, later); len(count) != 1 || count["young"] != 1 {
		t.Errorf("after an hour there are %v", count)
	}
	s.Tidy(later)
	if s.ring[1].first != nil || s.ring[31].first == nil {
		t.Error("Tidy keeps old keys, or removes young ones")
	}
	offer(s, m, 0, s.start, "late") // a request that started long ago does not replace a more recent minute
	s.Clear()
	if count, _ := sums(s, later); len(count) != 0 {
		t.Errorf("after Clear there are %v", count)
	}
}

func TestConcurrentUse(t *testing.T) {
	s, m := New(), &Mark{}
	var group sync.WaitGroup
	for connection := range uint32(4) {
		group.Go(func() {
			for i := range 5000 {
				at := s.start.Add(time.Duration(i) * 10 * time.Millisecond)
				offer(s, m, connection, at, "key")
				if i%1000 == 0 {
					sums(s, at)
					s.Tidy(at)
				}
			}
		})
	}
	group.Wait()
	if _, weight := sums(s, s.start.Add(50*time.Second)); weight["key"] < 15000 || weight["key"] > 25000 {
		t.Errorf("the keys stand for %v of 20000 requests", weight["key"])
	}
}

func TestSkippedRequestsDoNotAllocate(t *testing.T) {
	s, m := New(), &Mark{}
	s.interval = math.MaxInt32
	offer(s, m, 0, s.start, "first")
	if n := testing.AllocsPerRun(1000, func() { offer(s, m, 0, s.start, "") }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func BenchmarkPick(b *testing.B) {
	s, m := New(), &Mark{}
	s.interval = math.MaxInt32
	at := time.Now()
	for b.Loop() {
		offer(s, m, 0, at, "")
	}
}
