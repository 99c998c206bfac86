package traffic

import (
	"context"
	"slices"
	"time"

	"github.com/pyserve/pyserve/control/counts"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// Samples holds one sample per node, by name.
type Samples = map[string]*fleetv1.Sample

// Usage is a route's traffic during some time.
type Usage struct {
	counts.Counts
	Seconds float64
}

// ByRoute holds the usage of the routes with requests, by name.
type ByRoute map[string]Usage

// Handshakes is the key in a ByRoute whose Requests are the nodes' failed handshakes.
const Handshakes = ""

const (
	// A Ledger keeps up to maxPeriods periods of up to periodLength, for retention.
	periodLength = time.Minute
	retention    = 5 * time.Minute
	maxPeriods   = 16
	// enoughRequests is the number of requests that a route needs under the active config for a baseline without
	// other configs' traffic.
	enoughRequests = 20
)

// page is the traffic that nodes served with one revision, or with an unknown one if revision is zero.
type page struct {
	began    time.Time
	revision uint64
	seconds  float64
	routes   map[string]counts.Counts
}

// add adds the requests between the samples of each node that include accepts.
func (p *page) add(before, after Samples, include func(counts.Interval) bool) {
	if p.routes == nil {
		p.routes = map[string]counts.Counts{}
	}
	add := func(route string, more counts.Counts) {
		if more.Requests > 0 || more.Waiting != 0 || more.Silent > 0 {
			sum := p.routes[route]
			sum.Add(more)
			p.routes[route] = sum
		}
	}

	var longest time.Duration
	for node, now := range after {
		i := counts.Between(before[node], now)
		if !include(i) {
			continue
		}
		longest = max(longest, i.Length())
		add(Handshakes, counts.Counts{Requests: i.FailedHandshakes()})
		for route, more := range i.Routes() {
			add(route, more)
		}
	}
	p.seconds += longest.Seconds()
}

// Between returns the traffic between two rounds of samples, and its duration, on the nodes that served
// at least a revision throughout.
func Between(before, after Samples, revision uint64) (ByRoute, time.Duration) {
	var p page
	p.add(before, after, func(i counts.Interval) bool {
		return i.Before != nil && i.Before.GetRevision() >= revision
	})
	return sum(&p), time.Duration(p.seconds * float64(time.Second))
}

// Ledger records each route's traffic of the last few minutes, by revision. It is safe for concurrent use.
type Ledger struct {
	sample func(context.Context) Samples
	now    func() time.Time

	lock     chan struct{} // capacity 1; guards the fields below, and keeps samples in order
	previous Samples
	periods  []*page // oldest first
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
		revisions[revisionOf(counts.Between(l.previous[node], s).Before, s)] = true
	}
	for revision := range revisions {
		l.open(revision, now).add(l.previous, samples, func(i counts.Interval) bool {
			return revisionOf(i.Before, i.After) == revision
		})
	}
	l.previous = samples
	l.periods = slices.DeleteFunc(l.periods, func(p *page) bool { return now.Sub(p.began) > retention })
	l.periods = slices.Delete(l.periods, 0, max(len(l.periods)-maxPeriods, 0))
	return samples
}

// open returns the current period of a revision.
func (l *Ledger) open(revision uint64, now time.Time) *page {
	for _, p := range l.periods {
		if p.revision == revision && now.Sub(p.began) < periodLength {
			return p
		}
	}
	p := &page{began: now, revision: revision}
	l.periods = append(l.periods, p)
	return p
}

// Baseline returns each route's recent traffic, without that of the undone revisions, whose failures
// would hide the next ones. It prefers the current revisions. Both functions may be nil.
func (l *Ledger) Baseline(current, undone func(revision uint64) bool) ByRoute {
	l.lock <- struct{}{}
	defer func() { <-l.lock }()

	kept := slices.DeleteFunc(slices.Clone(l.periods), func(p *page) bool {
		return undone != nil && undone(p.revision)
	})
	baseline := sum(kept...)
	preferred := slices.DeleteFunc(kept, func(p *page) bool { return current == nil || !current(p.revision) })
	for route, u := range sum(preferred...) {
		if u.Requests >= enoughRequests {
			baseline[route] = u
		}
	}
	return baseline
}

func sum(periods ...*page) ByRoute {
	t, seconds := ByRoute{}, 0.0
	for _, p := range periods {
		seconds += p.seconds
	}
	for _, p := range periods {
		for route, more := range p.routes {
			u := t[route]
			u.Add(more)
			t[route] = Usage{u.Counts, seconds}
		}
	}
	return t
}

// UpdateFailing replaces the usage of each route that mostly failed between two recent samples, so that a change is
// not blamed for an outage that began just before it.
func (t ByRoute) UpdateFailing(before, after Samples) {
	latest, _ := Between(before, after, 0)
	for route, u := range latest {
		if failed := u.Errors + u.KnownRejected; failed >= 2 && failed >= u.Good() {
			t[route] = u
		}
	}
}
