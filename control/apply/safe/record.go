package safe

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/control/traffic"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	// UnprovenFor is how long after an apply a route without a success can still be rolled back.
	UnprovenFor = 15 * time.Minute
	// maxBaselineBytes limits the baselines in a stored watch, and maxListBytes each list of routes.
	maxBaselineBytes, maxListBytes = 96 << 10, 8 << 10
)

// Record returns the part of a stored watch that describes the state before the change. unhealthy
// reports whether a route has no healthy backend.
func (c *Change) Record(p *Prediction, f Facts, unhealthy func(route string) bool) *storev1.Watch {
	m := &storev1.Watch{
		Team: c.team, Accepted: p.Accepted(), Predecessors: p.predecessors,
		UnprovenUntil: timestamppb.New(f.Now.Add(UnprovenFor)),
	}
	for _, route := range slices.Sorted(maps.Keys(c.after.Routes)) {
		from := cmp.Or(p.predecessors[route], c.predecessor(route))
		if c.owns(route) && c.limits(route) && f.hasTraffic(from) && !denies(c.after.Routes[route]) {
			m.Restricted = append(m.Restricted, route)
		}
		if c.changesHealthCheck(route) && unhealthy(c.predecessor(route)) {
			m.Unhealthy = append(m.Unhealthy, route)
		}
	}
	m.Restricted, m.Unhealthy = limited(m.Restricted), limited(m.Unhealthy)

	rank := make(map[string]uint64, len(f.Past)) // affected routes first, then the busiest
	for route, u := range f.Past {
		if rank[route] = u.Requests; c.affects(route) || route == traffic.Handshakes {
			rank[route] += 1 << 62
		}
	}
	busiestFirst := func(a, b string) int { return cmp.Compare(rank[b], rank[a]) }
	for _, route := range slices.SortedFunc(maps.Keys(f.Past), busiestFirst) {
		u := f.Past[route]
		m.Baselines = append(m.Baselines,
			&storev1.Baseline{Route: route, Seconds: u.Seconds, Counts: u.Message()})
	}
	m.Baselines = limitedBaselines(m.Baselines)
	return m
}

func limited(routes []string) []string {
	size := 0
	for i, route := range routes {
		if size += len(route) + 16; size > maxListBytes {
			return routes[:i]
		}
	}
	return routes
}

func limitedBaselines(all []*storev1.Baseline) []*storev1.Baseline {
	size := 0
	for i, b := range all {
		if size += proto.Size(b); size > maxBaselineBytes {
			return all[:i]
		}
	}
	return all
}

func union(a, b []string) []string {
	return limited(slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b)))))
}

// Inherit adds to a new watch what the owner's previous one, which may be nil, has left undecided.
// unfinished is set if that watch is still running: the new one then judges both changes against the
// older baseline.
func (c *Change) Inherit(m, previous *storev1.Watch, unfinished bool, now time.Time) {
	if previous == nil {
		return
	}
	m.Replaced = proto.CloneOf(previous)
	m.Replaced.Baselines, m.Replaced.Replaced = nil, nil
	m.LockedOut = slices.DeleteFunc(slices.Clone(previous.GetLockedOut()), c.affects) // it may be the fix
	m.LockedOutSince = previous.GetLockedOutSince()
	m.Restricted = union(m.Restricted, previous.GetRestricted())

	earlier := map[string]*timestamppb.Timestamp{}
	maps.Copy(earlier, previous.GetEarlier())
	for _, route := range previous.GetUnproven() {
		earlier[route] = previous.GetUnprovenUntil()
	}
	m.Earlier = map[string]*timestamppb.Timestamp{}
	for _, route := range limited(slices.Sorted(maps.Keys(earlier))) {
		if now.Before(earlier[route].AsTime()) {
			m.Earlier[route] = earlier[route]
		}
	}

	// A watch of 0.4.0 has no deadline.
	until := cmp.Or(previous.GetUnprovenUntil(), m.GetUnprovenUntil())
	if !unfinished || !now.Before(until.AsTime()) {
		return
	}
	m.Parent, m.UnprovenUntil = previous.GetParent(), until
	m.Inherited = append(slices.Clone(previous.GetInherited()), previous.GetRevision())
	m.Accepted = union(m.Accepted, previous.GetAccepted())
	m.Unhealthy, m.Baselines = previous.GetUnhealthy(), previous.GetBaselines()

	predecessors := map[string]string{}
	maps.Copy(predecessors, previous.GetPredecessors())
	for to, from := range m.GetPredecessors() {
		predecessors[to] = cmp.Or(previous.GetPredecessors()[from], from)
	}
	m.Predecessors = predecessors
}
