package selection

import (
	"encoding/base64"
	"fmt"
	"math"
	"net/netip"
	"testing"

	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// splitPolicy returns a policy with a two-backend part for each weight. The backends of the parts in down
// accept no requests.
func splitPolicy(t testing.TB, weights []uint32, down ...int) (*Policy, map[*upstream.Backend]int) {
	t.Helper()
	registry := upstream.NewRegistry(upstream.Options{})
	t.Cleanup(registry.Close)
	parts, of := make([]*resourcev1.Part, len(weights)), make(map[*upstream.Backend]int)
	pools := make([]*upstream.Pool, len(weights))
	for i, weight := range weights {
		parts[i] = &resourcev1.Part{Weight: weight}
		share := uint32(1)
		for _, d := range down {
			if d == i {
				share = 0
			}
		}
		var members []upstream.Member
		for k := range 2 {
			b, err := registry.Acquire(upstream.Spec{Host: "127.0.0.1", Port: uint32(1 + 2*i + k)})
			if err != nil {
				t.Fatal(err)
			}
			of[b] = i
			members = append(members, upstream.Member{Backend: b, Weight: share})
		}
		pools[i] = upstream.NewPool(members, upstream.PoolOptions{})
	}
	p := New(nil, pools[0])
	p.Split(parts, pools)
	return &p, of
}

// asking returns the selection for a new request.
func asking(p *Policy, path string) *Selection {
	s := &Selection{}
	s.Begin(p, &http1.Request{}, []byte(path), netip.Addr{})
	return s
}

func TestPartsGetTheirShares(t *testing.T) {
	for name, c := range map[string]struct {
		weights []uint32
		down    []int
		want    []float64
	}{
		"a canary":                {[]uint32{95, 5}, nil, []float64{0.95, 0.05}},
		"three":                   {[]uint32{1, 2, 5}, nil, []float64{0.125, 0.25, 0.625}},
		"a part of weight 0":      {[]uint32{3, 0, 1}, nil, []float64{0.75, 0, 0.25}},
		"a canary that is down":   {[]uint32{95, 5}, []int{1}, []float64{1, 0}},
		"the other one is down":   {[]uint32{95, 5}, []int{0}, []float64{0, 1}},
		"one of three is down":    {[]uint32{2, 6, 2}, []int{1}, []float64{0.5, 0, 0.5}},
		"weight 0 takes no share": {[]uint32{1, 0}, []int{0}, []float64{0, 0}},
		"all weights are 0":       {[]uint32{0, 0}, nil, []float64{0, 0}},
		"the largest of weights":  {[]uint32{1000, 1000, 1}, nil, []float64{0.49975, 0.49975, 0.0005}},
	} {
		for _, hashed := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, hashed: %t", name, hashed), func(t *testing.T) {
				r, of := splitPolicy(t, c.weights, c.down...)
				tolerance := 0.002           // for a sequence; hashing is subject to random variation
				if hashed || c.down != nil { // so is redistributing an unavailable part's share
					tolerance = 0.02
				}
				if hashed {
					r.hash = &hash{on: resourcev1.HashOn_HASH_ON_PATH}
				}
				const requests = 10_000
				got := make([]float64, len(c.weights))
				for i := range requests {
					if b := asking(r, fmt.Sprint("/", i)).choose(nil); b != nil {
						got[of[b]]++
					}
				}
				for i, want := range c.want {
					if share := got[i] / requests; math.Abs(share-want) > tolerance || want == 0 && share > 0 {
						t.Errorf("part %d got %.4f of the requests, want %.4f", i+1, share, want)
					}
				}
			})
		}
	}
}

// With fail-open, a part whose backends are all unhealthy could accept requests, but the other part can serve
// them.
func TestUnhealthyPartGetsNoRequests(t *testing.T) {
	registry := upstream.NewRegistry(upstream.Options{})
	t.Cleanup(registry.Close)
	var backends []*upstream.Backend
	var pools []*upstream.Pool
	for port := range uint32(2) {
		b, err := registry.Acquire(upstream.Spec{Host: "127.0.0.1", Port: 1 + port})
		if err != nil {
			t.Fatal(err)
		}
		backends = append(backends, b)
		pools = append(pools, upstream.NewPool([]upstream.Member{{Backend: b, Weight: 1}}, upstream.PoolOptions{PanicPercent: 1}))
	}
	p := New(nil, pools[0])
	p.Split([]*resourcev1.Part{{Weight: 80}, {Weight: 20}}, pools)
	canary := func() (requests int) {
		for range 1000 {
			if asking(&p, "/").choose(nil) == backends[1] {
				requests++
			}
		}
		return requests
	}
	unhealthy := upstream.Verdict{State: upstream.Unhealthy}
	backends[1].SetVerdict(unhealthy)
	if n := canary(); n != 0 {
		t.Errorf("the unhealthy part got %d of 1000 requests", n)
	}
	backends[0].SetVerdict(unhealthy)
	if n := canary(); n < 150 || n > 250 {
		t.Errorf("with both parts unhealthy, the second got %d of 1000 requests", n)
	}
	backends[1].SetVerdict(upstream.Verdict{State: upstream.Healthy})
	if n := canary(); n != 1000 {
		t.Errorf("the only healthy part got %d of 1000 requests", n)
	}
}

func TestSmallShareIsSpreadEvenly(t *testing.T) {
	r, of := splitPolicy(t, []uint32{95, 5})
	last, longest := 0, 0
	for i := range 10_000 {
		if of[asking(r, "/").choose(nil)] == 1 {
			longest, last = max(longest, i-last), i
		}
	}
	if longest > 2*20 {
		t.Errorf("%d requests came between two of the part with a twentieth", longest)
	}
}

func TestHashedClientKeepsItsPart(t *testing.T) {
	byPath := &hash{on: resourcev1.HashOn_HASH_ON_PATH}
	where := func(r *Policy, of map[*upstream.Backend]int) (parts []int) {
		r.hash = byPath
		for i := range 2000 {
			parts = append(parts, of[asking(r, fmt.Sprint("/", i)).choose(nil)])
		}
		return parts
	}
	before := where(splitPolicy(t, []uint32{90, 5, 5}))
	again := where(splitPolicy(t, []uint32{90, 5, 5})) // another node
	down := where(splitPolicy(t, []uint32{90, 5, 5}, 1))
	more := where(splitPolicy(t, []uint32{80, 15, 5}))
	moved := 0
	for i, part := range before {
		if again[i] != part {
			t.Fatalf("client %d has part %d on one node and %d on another", i, part+1, again[i]+1)
		}
		if part != 1 && down[i] != part {
			t.Fatalf("client %d went from part %d to %d because another is down", i, part+1, down[i]+1)
		}
		if more[i] != part {
			moved++
		}
	}
	if moved < 100 || moved > 300 {
		t.Errorf("%d of 2000 clients moved with a tenth of the weights", moved)
	}
}

func TestRetryPrefersTheSamePart(t *testing.T) {
	r, of := splitPolicy(t, []uint32{1, 1})
	x := asking(r, "/")
	var tried []*upstream.Backend
	var parts []int
	for b := x.choose(nil); b != nil; b = x.choose(tried) {
		tried, parts = append(tried, b), append(parts, of[b])
		if x.Pool != r.split.parts[of[b]].pool {
			t.Errorf("the pool is not that of part %d", of[b]+1)
		}
	}
	if len(parts) != 4 || parts[0] != parts[1] || parts[2] != parts[3] || parts[0] == parts[2] {
		t.Errorf("the attempts went to parts %v", parts)
	}
}

func TestSplitInheritsItsCounts(t *testing.T) {
	before, _ := splitPolicy(t, []uint32{1, 1})
	after, _ := splitPolicy(t, []uint32{1, 1, 2})
	plain := &Policy{}
	for _, status := range []int{200, 204, 503, 0, 999} {
		before.split.parts[1].count(status)
	}
	after.Inherit(before)
	after.Inherit(plain)
	plain.Inherit(before)
	for number, counts := range after.EachPart {
		want := [6]uint64{}
		if number == 2 {
			want = [6]uint64{0: 2, 2: 2, 5: 1}
		}
		for class := range counts {
			if got := counts[class].Load(); got != want[class] {
				t.Errorf("part %d has %d of class %d, want %d", number, got, class, want[class])
			}
		}
	}
	for range plain.EachPart {
		t.Error("a route without a split has a part")
	}
}

func TestPickingAPartAllocatesNothing(t *testing.T) {
	r, _ := splitPolicy(t, []uint32{95, 5})
	x := asking(r, "/")
	if n := testing.AllocsPerRun(100, func() {
		x.part = nil
		x.choose(nil)
	}); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func TestExplainDoesNotAdvanceTheSplit(t *testing.T) {
	r, _ := splitPolicy(t, []uint32{1, 1})
	x := asking(r, "/")
	for range 3 {
		first, takes := x.preview()
		if first == nil || !takes || r.split.selections.Load() != 0 {
			t.Fatal(first, takes, r.split.selections.Load())
		}
	}
	told := x.PartIndex()
	x.part = nil
	if x.choose(nil); x.PartIndex() != told {
		t.Errorf("part %d was told, and the request went to %d", told, x.PartIndex())
	}
}

func TestStickyClientStaysWithItsPart(t *testing.T) {
	r, of := splitPolicy(t, []uint32{0, 1})
	pools := []*upstream.Pool{r.split.parts[0].pool, r.split.parts[1].pool}
	r.sticky = newSticky(&resourcev1.Sticky{Cookie: "stay"}, pools[0])
	r.Split([]*resourcev1.Part{{}, {Weight: 1}}, pools)
	c := NewCookies()
	for b, i := range of {
		x := asking(r, "/")
		token := r.sticky.tokensOf(c.keys.Load()).ofBackend[b]
		head := "GET / HTTP/1.1\r\nHost: a\r\nCookie: stay=" + base64.RawURLEncoding.EncodeToString(token[:]) + "\r\n\r\n"
		if _, err := x.request.Parse([]byte(head)); err != nil {
			t.Fatal(err)
		}
		if got, err := x.First(c); err != nil || got != b || x.Pool != pools[i] || x.PartIndex() != i+1 {
			t.Errorf("the client of a backend in part %d went to part %d", i+1, x.PartIndex())
		}
	}
}
