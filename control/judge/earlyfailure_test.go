package judge

import "testing"

// TestRouteThatFailsOutrightIsFoundWithinSeconds simulates noisy clusters of each size, with 8 to 25
// requests per second per node on the route.
func TestRouteThatFailsOutrightIsFoundWithinSeconds(t *testing.T) {
	for name, b := range map[string]breakage{"errors": {errors: 1}, "not found": {notFound: 1}} {
		for _, nodes := range []int{2, 3, 4, 20} {
			late := 0
			for seed := range uint64(20) {
				w := newWorld(seed, nodes, 5, 60, noisy)
				route := w.routes[seed%3]
				route.broken = b
				if o := w.rollOut(4); o.Verdict != Worse || o.Route != route.name || o.Updated.Requests == 0 {
					late++
				}
			}
			if late > 2 { // a cluster-wide backend outage or low traffic can mask it for a while
				t.Errorf("%s on %d nodes: %d of 20 were not found within 4 seconds", name, nodes, late)
			}
		}
	}
}

func TestPauseInGoodRequestsIsNotAFailure(t *testing.T) {
	for name, test := range map[string]struct {
		updated, others, usual tally
		want                   bool
	}{
		"all fail":                        {count(10, 10), count(20, 0), count(10, 0), true},
		"one began with the old config":   {count(20, 19), count(40, 0), count(20, 0), true},
		"few":                             {count(3, 3), count(6, 0), count(3, 0), false},
		"a client fails beside good ones": {count(100, 92), count(20, 0), count(100, 0), false},
		"a client fails during a pause":   {count(3, 3), count(40, 0), count(3, 0), false},
		"a check that always fails":       {count(10, 10), count(40, 20), count(10, 4), false}, // from each node
		"they fail everywhere":            {count(10, 10), count(20, 18), count(10, 0), false},
		"they always failed on the node":  {count(10, 10), count(20, 0), count(10, 9), false},
	} {
		var s earlyCounts
		for range minFailingSamples { // half of the other nodes' traffic is expected
			s.add(&observation{updated: half(test.updated), others: half(test.others), usual: half(test.usual), volume: 1},
				&history{volume: 2})
		}
		if got := s.failsOutright(Errors); got != test.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestScannerOnQuietNodeIsNotAFailure(t *testing.T) {
	var s earlyCounts
	for second := range 10 {
		l := observation{others: count(4, 0), volume: 1}
		if second < 3 {
			l.updated, l.usual = count(10, 10), count(10, 1)
		}
		s.add(&l, &history{volume: 2})
	}
	if s.failsOutright(Errors) {
		t.Error("the requests of three seconds count as a failure of ten")
	}
}

func count(requests, errors float64) tally {
	t := tally{requests: requests}
	t.bad[Errors] = errors
	return t
}

func half(t tally) (h tally) {
	h.addScaled(&t, 0.5)
	return h
}
