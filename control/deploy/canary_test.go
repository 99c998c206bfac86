package deploy

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// report is a node's state during a simulated watch.
type report struct {
	added, old    *fleetv1.Counts
	open, oldOpen uint64
	unready       string
	err           error
}

const fast, slow = 4, 7 // latency buckets

func serve(c *fleetv1.Counts, requests uint64, status, bucket int) {
	s.Requests += requests
	s.Buckets[bucket] += requests
	switch status / 100 {
	case 4:
		s.Refused += requests
	case 5:
		s.Errors += requests
	}
}

func (r *report) results() map[string]queryResult {
	clone := func(c *fleetv1.Counts) *fleetv1.Counts {
		return &fleetv1.Counts{Requests: s.Requests, Errors: s.Errors, Refused: s.Refused, Buckets: slices.Clone(s.Buckets)}
	}
	progress := &fleetv1.EndpointProgress{Open: r.open}
	if r.unready != "" {
		progress.Unready = map[string]string{"new:1": r.unready}
	}
	traffic := &fleetv1.EndpointTraffic{Queried: clone(r.added), Others: clone(r.old), OthersOpen: r.oldOpen}
	return map[string]queryResult{"n1": {progress, traffic, r.err}}
}

func TestCanaryWatch(t *testing.T) {
	const tick, length = 100 * time.Millisecond, 30 * time.Second
	// canary returns a step in which the new members get one request in ten.
	canary := func(status, bucket int) func(*report, int) {
		return func(r *report, _ int) {
			serve(r.old, 9, 200, fast)
			serve(r.added, 1, status, bucket)
		}
	}
	// after returns a step that is healthy until tick n.
	after := func(n int, step func(*report, int)) func(*report, int) {
		return func(r *report, i int) {
			if i <= n {
				canary(200, fast)(r, i)
			} else {
				step(r, i)
			}
		}
	}
	for _, test := range []struct {
		name        string
		tcp, atOnce bool
		step        func(r *report, tick int)
		reason      string
		from, to    time.Duration // when the watch ends; zero means at its length
	}{
		{name: "good", step: canary(200, fast)},
		{name: "no traffic", step: func(*report, int) {}},
		{name: "500", step: canary(500, fast), reason: "failed", from: tick, to: time.Second},
		{name: "404", step: canary(404, fast), reason: "100% of", from: tick, to: 2 * time.Second},
		{name: "one route in ten fails", reason: "failed", from: tick, to: length, step: func(r *report, i int) {
			if i%10 == 0 {
				canary(500, fast)(r, i)
			} else {
				canary(200, fast)(r, i)
			}
		}},
		{name: "slow", step: canary(200, slow), reason: "slower", from: length / 2, to: length / 2},
		{name: "slow to connect", tcp: true, step: canary(200, slow)},
		{name: "slow while warming up", step: func(r *report, i int) { canary(200, max(slow-i/10, fast))(r, i) }},
		{name: "an outage of both versions", step: after(50, func(r *report, _ int) {
			serve(r.old, 9, 500, fast)
			serve(r.added, 1, 500, fast)
		})},
		{name: "404 after switching at once", atOnce: true, step: func(r *report, _ int) { serve(r.added, 10, 404, fast) },
			reason: "100% of", from: tick, to: time.Second},
		{name: "one failure and no success", reason: "none of 1 requests succeeded", step: func(r *report, i int) {
			if i == 1 {
				canary(500, fast)(r, i)
			}
		}},
		{name: "hangs", reason: "responded to none of 20", from: hangLimit, to: hangLimit, step: func(r *report, _ int) {
			serve(r.old, 9, 200, fast)
			r.open, r.oldOpen = 20, 2
		}},
		{name: "long polls on both versions", step: func(r *report, _ int) {
			serve(r.old, 1, 200, fast)
			r.open, r.oldOpen = 20, 180
		}},
		{name: "crashes", step: after(10, func(r *report, _ int) { r.unready = "connection refused" }),
			reason: "connection refused", from: unreadyLimit, to: time.Second + tick + unreadyLimit},
		{name: "crashes at the end", step: after(299, func(r *report, _ int) { r.unready = "connection refused" }),
			reason: "connection refused", from: length, to: length + unreadyLimit},
		{name: "a node misses some queries", step: func(r *report, i int) {
			if canary(200, fast)(r, i); i%20 == 1 {
				r.err = errors.New("timeout")
			} else if i%20 == 10 {
				r.err = nil
			}
		}},
	} {
		t.Run(test.name, func(t *testing.T) {
			r := &report{added: &fleetv1.Counts{Buckets: make([]uint64, 16)}, old: &fleetv1.Counts{Buckets: make([]uint64, 16)}}
			serve(r.old, 1000, 200, fast)
			w := newCanaryWatch(length, !test.tcp)
			w.begin(r.results(), test.atOnce)
			elapsed, done, reason := time.Duration(0), false, ""
			for i := 1; !done && elapsed < 2*length; i++ {
				test.step(r, i)
				elapsed += tick
				done, reason = w.observe(elapsed, r.results())
			}
			if !strings.Contains(reason, test.reason) || (reason == "") != (test.reason == "") {
				t.Errorf("got the reason %q, want %q", reason, test.reason)
			}
			if test.to == 0 {
				test.from, test.to = length, length
			}
			if elapsed < test.from || elapsed > test.to {
				t.Errorf("the watch ended after %v, want %v to %v", elapsed, test.from, test.to)
			}
		})
	}
}
