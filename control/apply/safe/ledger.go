package safe

import (
	"context"
	"slices"
	"time"

	"github.com/pyserve/pyserve/control/judge"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// Samples holds one sample per node, by name.
type Samples = map[string]*fleetv1.Sample

// Usage is a route's traffic during some time.
type Usage struct {
	judge.Counts
	Seconds float64
}

// Traffic holds the usage of the routes with requests, by name.
type Traffic map[string]Usage

const (
	// A Ledger keeps up to maxPeriods periods of up to periodLength, for retention.
	periodLength = time.Minute
	retention    = 5 * time.Minute
	maxPeriods   = 16
	// enoughRequests is the number of requests that a route needs under the active config for a baseline without
	// other configs' traffic.
	enoughRequests = 20
)

// period is the traffic that nodes served with one revision, or with an unknown one if revision is zero.
type period struct {
	began    time.Time
	revision uint64
	seconds  float64
	routes   map[string]judge.Counts
}

// add adds the requests between the samples of each node that include accepts. A node's earlier sample is nil if it
// is missing or the node has restarted; its counts since startup are then added.
func (p *period) add(before, after Samples, include func(before, after *fleetv1.Sample) bool) {
	var longest time.Duration
	for node, now := range after {
		was := before[node]
		if was.GetAt().AsDuration() > now.GetAt().AsDuration() {
			was = nil
		}
		if !include(was, now) {
			continue
		}
		longest = max(longest, now.GetAt().AsDuration()-was.GetAt().AsDuration())
		old := make(map[string]*fleetv1.Counts, len(was.GetRoutes()))
		for _, r := range was.GetRoutes() {
			old[r.GetRoute()] = r.GetCounts()
		}
		partial := int(was.GetRouteCount()) > len(old)
		for _, r := range now.GetRoutes() {
			more := judge.CountsOf(r.GetCounts()).Since(judge.CountsOf(old[r.GetRoute()]))
			if more.Requests == 0 || partial && old[r.GetRoute()] == nil {
				continue
			}
			if p.routes == nil {
				p.routes = map[string]judge.Counts{}
			}
			sum := p.routes[r.GetRoute()]
			sum.Add(more)
			p.routes[r.GetRoute()] = sum
		}
	}
	p.seconds += longest.Seconds()
}

// Ledger records each route's traffic of the last few minutes, by revision. It is safe for concurrent use.
type Ledger struct {
	sample func(context.Context) Samples
	now    func() time.Time

	lock     chan struct{} // capacity 1; guards the fields below, and keeps samples in order
	previous Samples
	periods  []*period // oldest first
}

// NewLedger returns a Ledger that reads the nodes' counters with sample.
func NewLedger(sample func(context.Context) Samples, now func() time.Time) *Ledger {
	return &Ledger{sample: sample, now: now, lock: make(chan struct{}, 1)}
}

// Sample samples the nodes, and records the result.
func (l *Ledger) Sample(ctx context.Context) Samples {
	l.lock <- struct{}{}
	defer func() { <-l.lock }()
	samples, now := l.sample(ctx), l.now()
	if ctx.Err() != nil {
		return nil
	}
	revisionOf := func(before, after *fleetv1.Sample) uint64 {
		if before.GetRevision() != after.GetRevision() {
			return 0
		}
		return after.GetRevision()
	}
	revisions := map[uint64]bool{}
	for node, s := range samples {
		revisions[revisionOf(l.previous[node], s)] = true
	}
	for revision := range revisions {
		l.open(revision, now).add(l.previous, samples, func(before, after *fleetv1.Sample) bool {
			return revisionOf(before, after) == revision
		})
	}
	l.previous = samples
	l.periods = slices.DeleteFunc(l.periods, func(p *period) bool { return now.Sub(p.began) > retention })
	l.periods = slices.Delete(l.periods, 0, max(len(l.periods)-maxPeriods, 0))
	return samples
}

// open returns the current period of a revision.
func (l *Ledger) open(revision uint64, now time.Time) *period {
	for _, p := range l.periods {
		if p.revision == revision && now.Sub(p.began) < periodLength {
			return p
		}
	}
	p := &period{began: now, revision: revision}
	l.periods = append(l.periods, p)
	return p
}

// Baseline returns each route's recent traffic. It prefers the revisions that have the active config, so that the
// failures of a revision that was rolled back do not hide the next ones.
func (l *Ledger) Baseline(hasActiveConfig func(revision uint64) bool) Traffic {
	l.lock <- struct{}{}
	defer func() { <-l.lock }()
	baseline := sum(l.periods...)
	preferred := slices.DeleteFunc(slices.Clone(l.periods), func(p *period) bool { return !hasActiveConfig(p.revision) })
	for route, u := range sum(preferred...) {
		if u.Requests >= enoughRequests {
			baseline[route] = u
		}
	}
	return baseline
}

func sum(periods ...*period) Traffic {
	t, seconds := Traffic{}, 0.0
	for _, p := range periods {
		seconds += p.seconds
	}
	for _, p := range periods {
		for route, counts := range p.routes {
			u := t[route]
			u.Add(counts)
			t[route] = Usage{u.Counts, seconds}
		}
	}
	return t
}

// UpdateFailing replaces the usage of each route that mostly failed between two recent samples, so that a change is
// not blamed for an outage that began just before it.
func (t Traffic) UpdateFailing(before, after Samples) {
	var latest period
	latest.add(before, after, func(before, _ *fleetv1.Sample) bool { return before != nil })
	for route, u := range sum(&latest) {
		if failed := u.Requests - u.Good(); failed >= 2 && failed >= u.Good() {
			t[route] = u
		}
	}
}
