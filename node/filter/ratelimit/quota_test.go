package ratelimit

import (
	"math"
	"runtime"
	"testing"
	"time"
)

func TestGrantsStayWithinTheRate(t *testing.T) {
	l := NewAllocator(Rate{Requests: 100, Per: time.Second, Burst: 50}, 10)
	sum, used := uint32(0), map[uint64]uint32{}
	for ms := range 10_000 { // every node requests the maximum all the time, and uses it
		for node := range uint64(20) {
			g, ok := l.Allocate(node+1, QuotaRequest{Key: 1, Want: 1 << 31, Used: used[node]}, time.Duration(ms)*time.Millisecond)
			if !ok {
				t.Fatal("no space for the key")
			}
			used[node] = g.Allowed
			sum += g.Allowed
		}
	}
	if sum > 1050 || sum < 1000 {
		t.Errorf("%d granted in ten seconds", sum)
	}
}

func TestUnusedQuotaGoesToOtherNodes(t *testing.T) {
	l := NewAllocator(Rate{Requests: 1, Per: time.Hour, Burst: 60}, 10)
	if g, _ := l.Allocate(1, QuotaRequest{Key: 1, Want: 2}, 0); g.Allowed != 60 || g.ResetAfter != 0 {
		t.Errorf("a single node: %+v", g)
	}
	if g, _ := l.Allocate(2, QuotaRequest{Key: 1, Want: 60}, 0); g.Allowed != 0 {
		t.Errorf("a second node while everything is reserved for the first: %+v", g)
	}
	if g, _ := l.Allocate(1, QuotaRequest{Key: 1, Want: 2, Used: 2}, 0); g.Allowed > 30 {
		t.Errorf("the first node, with a second one waiting: %+v", g)
	}
	if g, _ := l.Allocate(2, QuotaRequest{Key: 1, Want: 60}, 0); g.Allowed < 28 || g.ResetAfter != 2*time.Hour {
		t.Errorf("the second node: %+v", g)
	}
	// The claims of both nodes expire.
	if g, _ := l.Allocate(3, QuotaRequest{Key: 1, Want: 10}, (claimIntervals+1)*SyncInterval); g.Allowed != 58 {
		t.Errorf("a third node: %+v", g)
	}
}

func TestFaultyReportsCannotBlockAKeyForLong(t *testing.T) {
	const fill = 500 * time.Millisecond
	l := NewAllocator(Rate{Requests: 100, Per: time.Second, Burst: 50}, 10)
	for range 100 {
		l.Allocate(1, QuotaRequest{Key: 1, Used: math.MaxUint32, ResetAfter: math.MaxInt64}, 0)
		l.Allocate(1, QuotaRequest{Key: 1, ResetAfter: math.MinInt64}, 0)
	}
	if g, _ := l.Allocate(2, QuotaRequest{Key: 1, Want: 10}, 2*fill); g.Allowed == 0 || g.ResetAfter > 2*fill {
		t.Errorf("after the time of two bursts: %+v", g)
	}
	slow := NewAllocator(Rate{Requests: 1, Per: 24 * time.Hour, Burst: 30}, 10)
	if g, _ := slow.Allocate(1, QuotaRequest{Key: 1, Used: math.MaxUint32, ResetAfter: math.MaxInt64}, 0); g.ResetAfter != 60*24*time.Hour {
		t.Errorf("integer overflow: %+v", g)
	}
}

func TestClaimsOfOneKeyAreBounded(t *testing.T) {
	l := NewAllocator(Rate{Requests: 1000, Per: time.Second, Burst: 1000}, 10)
	for turn := range 20 {
		for node := range uint64(3 * maxClaims) {
			l.Allocate(node+1, QuotaRequest{Key: 1, Want: 100}, time.Duration(turn)*SyncInterval)
		}
	}
	if n := len(l.quotas[1].claims); n != maxClaims {
		t.Errorf("%d claims", n)
	}
}

func TestAllocatorAndQuotasAreBounded(t *testing.T) {
	rate := Rate{Requests: 1, Per: time.Hour, Burst: 2}
	l, a := NewAllocator(rate, 100), NewQuotas(rate, 6400)
	refused := 0
	for i := range uint64(20_000) {
		if _, ok := l.Allocate(1, QuotaRequest{Key: i, Want: 1}, 0); !ok {
			refused++
		}
		a.Allow(i, 3, 0)
	}
	if n := l.Tidy(0); n != 100 || refused != 19_900 {
		t.Errorf("the allocator has %d keys and rejected %d", n, refused)
	}
	if u, did := a.Usage(0); u.Keys > 6400+20_000 || u.Evicted < 20_000-6400 || did.ByShare != 20_000-u.Evicted {
		t.Errorf("%+v %+v", u, did)
	}
	for _, r := range a.Requests(3, 0, nil) {
		a.Granted(r, Grant{}, 0)
	}
	a.Requests(3, 10*time.Hour, nil)
	a.Tidy(10 * time.Hour)
	if u, _ := a.Usage(10 * time.Hour); u.Keys != 0 || l.Tidy(10*time.Hour) != 0 {
		t.Errorf("%d keys are left", u.Keys)
	}
}

func TestGrantsAboveTheRateAreCapped(t *testing.T) {
	a := NewQuotas(Rate{Requests: 1, Per: time.Hour, Burst: 3}, 100)
	if _, ok := a.Allow(1, 3, 0); !ok {
		t.Fatal("the node's share allows nothing")
	}
	requests := a.Requests(3, 0, nil)
	if len(requests) != 1 || requests[0].Used != 1 || requests[0].Want == 0 {
		t.Fatalf("requests: %+v", requests)
	}
	a.Granted(requests[0], Grant{Allowed: math.MaxUint32, ResetAfter: math.MaxInt64}, 0)
	passed := 0
	for range 100 {
		if _, ok := a.Allow(1, 3, 0); ok {
			passed++
		}
	}
	if passed != 3 {
		t.Errorf("%d allowed of a burst of 3", passed)
	}
	if s, ok := a.Allow(1, 3, grantIntervals*SyncInterval); ok || s.ResetAfter > 6*time.Hour {
		t.Errorf("the grant is not capped: %+v", s)
	}
}

func TestUsageIsReportedExactlyOnce(t *testing.T) {
	a := NewQuotas(Rate{Requests: 100, Per: time.Second, Burst: 30}, 100)
	for range 6 {
		a.Allow(1, 3, 0)
	}
	requests := a.Requests(3, 0, nil)
	a.Deferred(requests[0])
	a.Allow(1, 3, 0)
	if requests = a.Requests(3, 0, nil); requests[0].Used != 7 {
		t.Errorf("after a deferred request: %+v", requests)
	}
	a.Failed(requests[0])
	if requests = a.Requests(3, 0, nil); len(requests) != 1 || requests[0].Used != 7 {
		t.Errorf("after a failed request: %+v", requests)
	}
	if again := a.Requests(3, 0, nil); len(again) != 0 {
		t.Errorf("request without any usage: %+v", again)
	}
	a.Failed(requests[0])
	if requests = a.Requests(3, 150*time.Millisecond, nil); requests[0].Used != 2 {
		t.Errorf("after the time of five of seven requests: %+v", requests)
	}
}

func TestOnlyTheKeysOfALeavingMemberMove(t *testing.T) {
	four, three := NewOwners("n1"), NewOwners("n1")
	four.SetMembers([]string{"n4", "n2", "n3"})
	three.SetMembers([]string{"n1", "n2", "n3"})
	owned := map[string]int{}
	for key := range uint64(4000) {
		key = score(key, 7)
		owner := four.Owner(key)
		owned[owner]++
		if fewer := three.Owner(key); owner != "n4" && fewer != owner {
			t.Fatalf("a key of %s moved when n4 left", owner)
		}
		if four.Owns(key) != (owner == "n1") {
			t.Fatalf("Owner returns %s, and Owns disagrees", owner)
		}
	}
	for _, name := range []string{"n1", "n2", "n3", "n4"} {
		if owned[name] < 800 || owned[name] > 1200 {
			t.Errorf("%s owns %d of 4,000 keys", name, owned[name])
		}
	}
}

func TestUnreachableMemberOwnsNothing(t *testing.T) {
	l, key := NewOwners("n1"), uint64(0)
	if l.SetMembers(nil) || !l.SetMembers([]string{"n2"}) || l.SetMembers([]string{"n1", "n2", "n2"}) {
		t.Error("SetMembers does not report changes correctly")
	}
	for ; l.Owner(key) != "n2"; key++ {
	}
	if l.Owns(key) || len(l.Suspects(true)) != 1 || len(l.Suspects(true)) != 0 {
		t.Error("the owner of a key that was requested here must become a suspect, once")
	}
	for _, name := range []string{"n2", "n1", "stranger"} { // n1 itself always counts as reachable
		l.SetReachable(name, false)
	}
	l.SetMembers([]string{"n1", "n2", "n3"}) // n3 or n1 may own it now
	if l.Count() != 3 || l.Unreachable() != 1 || l.Owner(key) == "n2" {
		t.Errorf("%d members, %d unreachable, %s owns a key", l.Count(), l.Unreachable(), l.Owner(key))
	}
	if names := l.Suspects(true); len(names) != 1 || names[0] != "n2" || len(l.Suspects(false)) != 0 {
		t.Errorf("suspects: %v", names)
	}
	l.SetMembers([]string{"n2"})
	if l.SetReachable("n2", true); l.Owner(key) != "n2" {
		t.Error("a reachable member does not own its key")
	}
}

// For any sequence of quota requests, the total stays within the rate as long as each node stays within its
// grants.
func FuzzAllocator(f *testing.F) {
	f.Add([]byte{1, 255, 0, 1, 2, 255, 3, 4, 9, 0, 200, 0})
	f.Fuzz(func(t *testing.T, moves []byte) {
		type held struct {
			allowed uint32
			at      time.Duration
		}
		rate := Rate{Requests: 100, Per: time.Second, Burst: 25}
		l, now, sum, hands := NewAllocator(rate, 4), time.Duration(0), uint32(0), map[uint64]held{}
		for i := 0; i+3 < len(moves); i += 4 {
			now += time.Duration(moves[i]) * time.Millisecond
			node := uint64(moves[i+1]%24) + 1
			h, used := hands[node], uint32(0)
			if now-h.at <= grantIntervals*SyncInterval {
				used = min(h.allowed, uint32(moves[i+2]))
			}
			sum += used
			if most := 25 + uint32(now/(10*time.Millisecond)); sum > most {
				t.Fatalf("%d used after %s, want at most %d", sum, now, most)
			}
			g, _ := l.Allocate(node, QuotaRequest{
				Key:        1,
				Want:       uint32(moves[i+2]) << (moves[i+3] % 25),
				Used:       used,
				ResetAfter: time.Duration(moves[i+3]) * time.Millisecond,
			}, now)
			hands[node] = held{g.Allowed, now}
			if moves[i+3]%7 == 0 {
				l.Allocate(1, QuotaRequest{Key: uint64(moves[i+3]) + 2, Want: 1}, now)
				l.Tidy(now)
			}
		}
	})
}

// The logged figures are quoted in docs/reference/traffic.md.
func TestMemoryOfSharedKeys(t *testing.T) {
	heap := func() int64 {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before := heap()
	s := NewShared(1, Rate{Requests: 1, Per: time.Hour, Burst: 2})
	s.SetNodes(3)
	for key := range uint64(2 * sharedKeys) {
		s.Quotas.Allow(key, 3, 0)
		for node := range uint64(3) {
			s.Allocate(node+1, QuotaRequest{Key: key, Want: 1, Used: 1}, 0)
		}
	}
	full := heap() - before
	s.Requests(10*time.Hour, nil)
	requests := s.Requests(20*time.Hour, nil)
	s.Tidy(10 * time.Hour)
	idle := heap() - before
	t.Logf("%d keys with quota, and as many allocated to three nodes: %d KiB; idle: %d KiB", sharedKeys, full>>10, idle>>10)
	if full > 64<<20 || idle > 1<<20 || len(requests) != 0 {
		t.Errorf("%d bytes, %d when idle, with %d requests", full, idle, len(requests))
	}
	runtime.KeepAlive(s)
}

// A delayed request can reach the owner after the node's next one.
func TestLateRequestCreatesNoQuota(t *testing.T) {
	l := NewAllocator(Rate{Requests: 1000, Per: time.Second, Burst: 1}, 10)
	for turn := range 3 {
		for _, node := range []uint64{1, 2} {
			l.Allocate(node, QuotaRequest{Key: 1, Want: 1000, Used: 25}, time.Second+time.Duration(turn)*SyncInterval)
		}
	}
	before, _ := l.Allocate(2, QuotaRequest{Key: 1}, time.Second+2*SyncInterval)
	g, ok := l.Allocate(1, QuotaRequest{Key: 1, Want: 1000}, 500*time.Millisecond)
	if !ok || g.Allowed > 200 {
		t.Errorf("%d granted of a burst of 200", g.Allowed)
	}
	after, _ := l.Allocate(2, QuotaRequest{Key: 1}, time.Second+2*SyncInterval)
	if after.ResetAfter < before.ResetAfter {
		t.Errorf("the reset time fell from %s to %s", before.ResetAfter, after.ResetAfter)
	}
}

// A request that waits for forward auth is counted later than it began.
func TestRequestThatBeganBeforeASyncGetsTheBurst(t *testing.T) {
	rate := Rate{Requests: 2, Per: 24 * time.Hour, Burst: 2}
	q, owner := NewQuotas(rate, 100), NewAllocator(rate, 100)
	q.Allow(1, 1, 0)
	for _, r := range q.Requests(1, time.Second, nil) {
		g, _ := owner.Allocate(1, r, time.Second)
		q.Granted(r, g, time.Second)
	}

	for i, want := range []bool{true, false} {
		if _, got := q.Allow(1, 1, time.Second-time.Millisecond); got != want {
			t.Errorf("request %d: got allowed %v, want %v", i+2, got, want)
		}
	}
}
