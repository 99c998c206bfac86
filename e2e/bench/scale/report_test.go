package main

import (
	"testing"
	"time"

	"github.com/pyserve/pyserve/e2e/bench/harness"
)

func TestQuantile(t *testing.T) {
	hundred := make([]int, 100)
	for i := range hundred {
		hundred[i] = i + 1
	}
	for _, test := range []struct {
		values []int
		q      float64
		want   int
	}{{nil, 0.5, 0}, {[]int{7}, 0.99, 7}, {[]int{1, 2, 3}, 0.5, 2}, {hundred, 0.99, 99}, {hundred[:30], 0.99, 30}, {hundred, 1, 100}} {
		if got := harness.Quantile(test.values, test.q); got != test.want {
			t.Errorf("the %v quantile of %v is %d, want %d", test.q, test.values, got, test.want)
		}
	}
}

// TestRequestsAreAssignedToThePhasesOfASwap includes a request that spans two phases.
func TestRequestsAreAssignedToThePhasesOfASwap(t *testing.T) {
	began := time.Unix(1000, 0)
	at := func(from, until time.Duration) sample { return sample{began.Add(from), began.Add(until)} }
	s := &swaps{Rounds: []swapRound{{
		Whole: true, Began: began, phases: phases{Offered: time.Second, Prepared: 2 * time.Second, Returned: 3 * time.Second},
	}}}
	s.assign(s.Rounds, []sample{
		at(-time.Second, -999*time.Millisecond),
		at(500*time.Millisecond, 502*time.Millisecond),
		at(1900*time.Millisecond, 2100*time.Millisecond), // in two phases: preparing and swapping
		at(9*time.Second, 10*time.Second),
	})
	for _, test := range []struct {
		name string
		l    latencies
		want latencies
	}{
		{"quiet", s.Quiet, latencies{Count: 1, Max: time.Millisecond}},
		{"reading", s.Whole.Reading, latencies{Count: 1, Max: 2 * time.Millisecond}},
		{"preparing", s.Whole.Preparing, latencies{Count: 1, Max: 200 * time.Millisecond, Slow: 1}},
		{"swapping", s.Whole.Swapping, latencies{Count: 1, Max: 200 * time.Millisecond, Slow: 1}},
		{"one route", s.One.Swapping, latencies{}},
	} {
		if test.l.Count != test.want.Count || test.l.Max != test.want.Max || test.l.Slow != test.want.Slow {
			t.Errorf("%s: %+v, want %+v", test.name, test.l, test.want)
		}
	}
}
