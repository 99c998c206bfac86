package deploy

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/control/counts"
	"github.com/pyserve/pyserve/control/discovery/catalog"
	"github.com/pyserve/pyserve/control/traffic"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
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
	c.Requests += requests
	c.Buckets[bucket] += requests
	switch status / 100 {
	case 4:
		c.Refused += requests
	case 5:
		c.Errors += requests
	}
}

func (r *report) results() map[string]queryResult {
	clone := func(c *fleetv1.Counts) *fleetv1.Counts {
		return &fleetv1.Counts{Requests: c.Requests, Errors: c.Errors, Refused: c.Refused, Buckets: slices.Clone(c.Buckets)}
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
		name     string
		step     func(r *report, tick int)
		reason   string
		from, to time.Duration // when the watch ends; zero means at its length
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
		{name: "slow", step: canary(200, slow), reason: "slower", from: length / 2, to: length/2 + time.Second},
		{name: "slow while warming up", step: func(r *report, i int) { canary(200, max(slow-i/10, fast))(r, i) }},
		{name: "an outage of both versions", step: after(200, func(r *report, _ int) {
			serve(r.old, 9, 500, fast)
			serve(r.added, 1, 500, fast)
		})},
		{name: "three failures and no success", reason: "none of 3 requests succeeded", step: func(r *report, i int) {
			if i%100 == 1 {
				canary(500, fast)(r, i)
			}
		}},
		{name: "the old members fail", from: tick, to: time.Second, step: func(r *report, _ int) {
			serve(r.old, 9, 500, fast)
			serve(r.added, 1, 200, fast)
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
			w := newCanaryWatch(length, 10, r.results())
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

func TestFullWatch(t *testing.T) {
	const tick, length = 500 * time.Millisecond, 30 * time.Second
	ok := counts.Counts{Requests: 5, Successes: 5}
	failing := counts.Counts{Requests: 5, Errors: 5, KnownFailed: 5}
	for name, test := range map[string]struct {
		shop, checkout  counts.Counts // per tick
		rescued         int           // the status of the new members, if the old ones then respond
		reason          string
		by              time.Duration
		canaryErrors    uint64
		unproven, doubt bool
	}{
		"good":              {shop: ok, checkout: ok, by: minFullWatch},
		"new paths get 404": {shop: ok, checkout: counts.Counts{Requests: 15, Successes: 5, Rejected: 10}, by: length, doubt: true},
		"only the canary had a request, which failed": {canaryErrors: 1, reason: "none of", by: length},
		"idle":                                 {by: length, unproven: true},
		"one route is idle":                    {shop: ok, by: length, unproven: true},
		"one route fails":                      {shop: ok, checkout: failing, reason: "route checkout: ", by: 4 * time.Second},
		"retries hide errors":                  {shop: ok, checkout: ok, rescued: 500, reason: "failed", by: 4 * time.Second},
		"only the old members have the assets": {shop: ok, checkout: ok, rescued: -1, reason: "had to serve", by: length},
		"404 for every page":                   {shop: ok, checkout: ok, rescued: 404, reason: "4xx", by: 4 * time.Second},
	} {
		r := &report{added: &fleetv1.Counts{Buckets: make([]uint64, 16)}, old: &fleetv1.Counts{Buckets: make([]uint64, 16)}}
		serve(r.old, 1000, 200, fast)
		past := traffic.Usage{Counts: counts.Counts{Requests: 500, Successes: 500}, Seconds: 50}
		w := newFullWatch(length, true, traffic.ByRoute{"shop": past, "checkout": past}, r.results())

		w.canary = counts.Counts{Requests: test.canaryErrors, Errors: test.canaryErrors}

		var shop, checkout counts.Counts
		elapsed, done, reason := time.Duration(0), false, ""
		for !done {
			elapsed += tick
			shop.Add(test.shop)
			checkout.Add(test.checkout)
			served := test.shop.Successes + test.checkout.Successes
			if test.rescued >= 0 { // a missing asset does not count as an attempt
				serve(r.added, served, cmp.Or(test.rescued, 200), fast)
			}
			if test.rescued != 0 {
				serve(r.old, served, 200, fast)
			}
			done, reason = w.observe(elapsed, r.results(), traffic.Samples{"n1": {
				At:     durationpb.New(elapsed),
				Routes: []*fleetv1.RouteCounts{{Route: "shop", Counts: shop.Message()}, {Route: "checkout", Counts: checkout.Message()}},
			}})
		}

		if !strings.Contains(reason, test.reason) || (reason == "") != (test.reason == "") || elapsed > test.by {
			t.Errorf("%s: got %q after %v, want %q within %v", name, reason, elapsed, test.reason, test.by)
		}
		if got := w.doubts(); reason == "" && (got != nil) != test.doubt {
			t.Errorf("%s: got the warnings %q", name, got)
		}
		if text, proven := w.evidence(); reason == "" && proven == test.unproven {
			t.Errorf("%s: proven = %t (%s)", name, proven, text)
		}
	}
}

func TestRollbackAfterAWithdrawal(t *testing.T) {
	now := time.Unix(1e6, 0)
	s := &Deploys{Catalog: &catalog.Catalog{Options: catalog.Options{Now: func() time.Time { return now }}}}
	withdrawn := func(kind, member string, ago time.Duration) *storev1.Deploy {
		return &storev1.Deploy{Kind: kind, Members: []string{member}, RolledBack: true, Ended: timestamppb.New(now.Add(-ago))}
	}
	for name, test := range map[string]struct {
		latest *storev1.Deploy
		want   string
	}{
		"just now":                  {withdrawn(kindDeploy, "c:1", time.Minute), "to go further back: pyservectl deploy api a:1"},
		"long ago":                  {withdrawn(kindDeploy, "c:1", time.Hour), ""},
		"at the previous address":   {withdrawn(kindDeploy, "a:1", time.Hour), "already undone"},
		"an interrupted rollback":   {withdrawn(kindRollback, "a:1", time.Minute), ""},
		"followed by a good deploy": {&storev1.Deploy{}, ""},
	} {
		list := &storev1.MemberList{Key: "service:api", Deploys: []*storev1.Deploy{test.latest, {}, withdrawn(kindDeploy, "a:1", 0)}}
		err := s.checkWithdrawn(list, []string{"a:1"}, time.Time{})
		if (err == nil) != (test.want == "") || err != nil && !strings.Contains(err.Error(), test.want) {
			t.Errorf("%s: got %v, want %q", name, err, test.want)
		}
	}
}
