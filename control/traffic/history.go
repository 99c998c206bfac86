package traffic

import (
	"cmp"
	"maps"
	"slices"
	"time"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// maxSeries limits the number of time series per kind of subject. A point takes 36 bytes, so one subject's hour
// and day series take 23 kB together, and all series take at most 35 MB.
const maxSeries = 500

// evictAfter is the number of time steps without traffic after which a series can be evicted.
const evictAfter = 30

// minOpenSeconds is the minimum duration that the current, unfinished step must cover before it is reported.
// Rates over shorter periods are mostly noise.
const minOpenSeconds = 4

type point struct {
	time uint32 // start of the step, in Unix seconds
	rates
}

// history stores traffic rates at one resolution, in fixed-length steps. Only the current (open) step keeps
// histograms; closed steps keep percentiles.
type history struct {
	step, span uint32 // seconds
	start      uint32 // start of the open step
	open       period

	// series holds the data points of completed time steps, oldest first. An idle route or backend has a point
	// only in steps that are marked as partial.
	series [kinds]map[string][]point
	// partial records which kinds of series have incomplete data in each closed time step, keyed by the step's
	// start time.
	partial map[uint32][kinds]bool
}

func newHistory(step, span time.Duration) *history {
	h := &history{
		step: uint32(step.Seconds()), span: uint32(span.Seconds()), open: newPeriod(), partial: map[uint32][kinds]bool{},
	}
	for k := range h.series {
		h.series[k] = map[string][]point{}
	}
	return h
}

func (h *history) add(r *round, bounds []float64) {
	start := uint32(r.end.Unix()) / h.step * h.step
	if start != h.start {
		h.close(bounds)
		h.start, h.open = start, newPeriod()
		h.trim()
	}
	h.open.merge(&r.period)
}

// close ends the current time step and appends its data points to the time series. If the series limit is
// reached, the subjects with the most requests get the remaining slots.
func (h *history) close(bounds []float64) {
	if len(h.open.tallies) == 0 {
		return
	}
	partial := h.open.partial
	var evictable [kinds][]string
	for k, all := range h.series {
		for name, points := range all {
			t := h.open.tallies[subject{kind(k), name}]
			if h.longIdle(points) && (t == nil || t.counts[requests] == 0) {
				evictable[k] = append(evictable[k], name)
			}
		}
	}
	for _, s := range slices.SortedFunc(maps.Keys(h.open.tallies), func(a, b subject) int {
		return cmp.Compare(h.open.tallies[b].counts[requests], h.open.tallies[a].counts[requests])
	}) {
		all := h.series[s.kind]
		idle := s.kind >= routeKind && h.open.tallies[s].counts[requests] == 0
		if s.kind == endpointKind || idle && (!partial[s.kind] || all[s.name] == nil) {
			continue
		}
		if all[s.name] == nil && len(all) >= maxSeries {
			if len(evictable[s.kind]) == 0 {
				partial[s.kind] = true
				continue
			}
			h.evict(s.kind, evictable[s.kind][0])
			evictable[s.kind] = evictable[s.kind][1:]
		}
		all[s.name] = h.append(all[s.name], point{h.start, h.open.rates(s, bounds)})
	}
	h.partial[h.start] = partial
}

func (h *history) longIdle(points []point) bool {
	for _, p := range slices.Backward(points) {
		if p.perSecond[requests] > 0 {
			return p.time+evictAfter*h.step < h.start
		}
	}
	return true
}

// append is like the built-in append, but does not grow the capacity beyond the length of a full series.
func (h *history) append(points []point, p point) []point {
	if n := len(points); n == cap(points) {
		points = append(make([]point, 0, max(min(2*n, int(h.span/h.step)), n+1)), points...)
	}
	return append(points, p)
}

// evict drops a series and marks its time steps as partial, so that the missing data is not mistaken for a
// period without traffic.
func (h *history) evict(k kind, name string) {
	for _, p := range h.series[k][name] {
		partial := h.partial[p.time]
		partial[k] = true
		h.partial[p.time] = partial
	}
	delete(h.series[k], name)
}

// trim drops expired data points, and points that lie in the future because the clock jumped backward.
func (h *history) trim() {
	expired := func(time uint32) bool { return time+h.span <= h.start || time >= h.start }
	maps.DeleteFunc(h.partial, func(time uint32, _ [kinds]bool) bool { return expired(time) })
	for _, all := range h.series {
		for name, points := range all {
			if all[name] = slices.DeleteFunc(points, func(p point) bool { return expired(p.time) }); len(all[name]) == 0 {
				delete(all, name)
			}
		}
	}
}

// points returns the data points of subject s, including the point for the current, incomplete interval.
func (h *history) points(now time.Time, s subject, bounds []float64) (out []*operatorv1.TrafficPoint) {
	add := func(time uint32, r rates) {
		if int64(time+h.span) > now.Unix() {
			out = append(out, &operatorv1.TrafficPoint{Time: time, Rates: r.message()})
		}
	}
	own := h.series[s.kind][s.name]
	for _, step := range h.series[clusterKind][""] {
		switch {
		case len(own) > 0 && own[0].time == step.time:
			add(step.time, own[0].rates)
			own = own[1:]
		case s.kind >= routeKind && !h.partial[step.time][s.kind]:
			add(step.time, rates{})
		}
	}
	switch all := h.open.tallies[subject{}]; {
	case all == nil, all.seconds < minOpenSeconds && len(out) > 0:
	case h.open.tallies[s] != nil:
		add(h.start, h.open.rates(s, bounds))
	case s.kind >= routeKind && !h.open.partial[s.kind]:
		add(h.start, rates{})
	}
	return out
}
