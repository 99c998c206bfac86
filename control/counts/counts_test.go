package counts

import (
	"maps"
	"reflect"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

func TestOfOlderNodes(t *testing.T) {
	for version, test := range map[string]struct {
		m                 *fleetv1.Counts
		errors, successes uint64
	}{
		"0.1.0": {&fleetv1.Counts{Requests: 10, Errors: 3, Refused: 1}, 3, 6},
		"0.4.0": {&fleetv1.Counts{Requests: 10, Errors: 3, Refused: 1, Failures: proto.Uint64(5)}, 5, 4},
		"0.5.0": {&fleetv1.Counts{Requests: 10, Failures: proto.Uint64(5), Outcomes: &fleetv1.Outcomes{Successes: 2}}, 5, 2},
	} {
		if c := Of(test.m); c.Errors != test.errors || c.Successes != test.successes {
			t.Errorf("%s: got %d errors and %d successes, want %d and %d",
				version, c.Errors, c.Successes, test.errors, test.successes)
		}
	}
}

func TestSinceUndoesAdd(t *testing.T) {
	var was, more Counts
	for i, n := range was.counters() {
		*n, *more.counters()[i] = uint64(i), uint64(100+i)
	}
	was.Waiting, was.Durations, was.Latency = 5, Histogram{1}, Histogram{1, 2}
	more.Waiting, more.Durations, more.Latency = -2, Histogram{3, 4}, Histogram{5, 6}

	sum := was
	sum.Add(more)
	if got := sum.Since(was); !reflect.DeepEqual(got, more) {
		t.Errorf("got %+v, want %+v", got, more)
	}
}

func TestRoutesOfAnInterval(t *testing.T) {
	sample := func(seconds time.Duration, total uint32, requests map[string]uint64) *fleetv1.Sample {
		s := &fleetv1.Sample{At: durationpb.New(seconds * time.Second), RouteCount: total}
		for route, n := range requests {
			s.Routes = append(s.Routes, &fleetv1.RouteCounts{Route: route, Counts: &fleetv1.Counts{Requests: n}})
		}
		return s
	}
	type requests = map[string]uint64
	after := sample(10, 2, requests{"a": 7, "b": 3})
	for name, test := range map[string]struct {
		before *fleetv1.Sample
		want   requests
	}{
		"new route":      {sample(9, 1, requests{"a": 5}), requests{"a": 2, "b": 3}},
		"truncated":      {sample(9, 2, requests{"a": 5}), requests{"a": 2}},
		"added again":    {sample(9, 2, requests{"a": 5, "b": 9}), requests{"a": 2, "b": 3}},
		"node restarted": {sample(99, 1, requests{"a": 5}), requests{"a": 7, "b": 3}},
	} {
		got := requests{}
		for route, c := range Between(test.before, after).Routes() {
			got[route] = c.Requests
		}
		if !maps.Equal(got, test.want) {
			t.Errorf("%s: got %v, want %v", name, got, test.want)
		}
	}
}
