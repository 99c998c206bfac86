package safe

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/opens"
	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/judge"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	// maxBaselineBytes limits the baselines in a stored watch.
	maxBaselineBytes = 128 << 10
	// slowAfter is how long a slowdown must last, at most half of the watch, so that a load spike does not count.
	slowAfter = 15 * time.Second
	// assumedSlowdown is the ambient slowdown, in buckets, if there are no routes from which to estimate it.
	assumedSlowdown = 0.3
)

// Record returns the part of a stored watch that describes the traffic before the change.
func (c *Change) Record(p *Prediction, past Traffic) *storev1.Watch {
	m := &storev1.Watch{Team: c.team, Accepted: p.Accepted(), Predecessors: p.predecessors}
	rank := make(map[string]uint64, len(past)) // affected routes first, then the busiest
	for route, u := range past {
		if rank[route] = u.Requests; c.affects(route) {
			rank[route] += 1 << 62
		}
	}
	size := 0
	for _, route := range slices.SortedFunc(maps.Keys(past), func(a, b string) int { return cmp.Compare(rank[b], rank[a]) }) {
		u := past[route]
		b := &storev1.Baseline{Route: route, Seconds: u.Seconds, Counts: &fleetv1.Counts{
			Requests: u.Requests, Errors: u.Errors, Refused: u.ClientErrors, Buckets: u.Durations,
		}}
		if size += proto.Size(b); size > maxBaselineBytes {
			break
		}
		m.Baselines = append(m.Baselines, b)
	}
	return m
}

// Watch compares each route that a change affects with its own past. The other routes reveal a general outage. A
// Watch is not safe for concurrent use.
type Watch struct {
	change   *Change
	stored   *storev1.Watch
	past     Traffic
	previous Samples
	seconds  float64 // of observed traffic
	routes   map[string]*watched
	// combined is the sum of the affected routes and the unmatched requests. It reveals requests that have lost
	// their route, if the replay could not predict that.
	combined *watched
}

type watched struct {
	*judge.Pair
	// goodRate and refusedRate are the baseline's successful and 4xx responses per second.
	goodRate, refusedRate float64
	affected, excused     bool
	ignored               judge.Excess
}

func (r *watched) addBaseline(u Usage) {
	if u.Seconds > 0 {
		r.Observe(judge.Counts{}, u.Counts)
		r.goodRate += float64(u.Good()) / u.Seconds
		r.refusedRate += float64(u.ClientErrors) / u.Seconds
	}
}

// NewWatch starts or resumes a stored watch.
func NewWatch(c *Change, stored *storev1.Watch) *Watch {
	w := &Watch{change: c, stored: stored, past: Traffic{}, routes: map[string]*watched{}}
	w.combined = &watched{
		Pair: judge.NewPair(), excused: len(stored.GetAccepted()) > 0 || c.RejectsClients(),
		ignored: judge.Excess{judge.Errors: judge.Ignored, judge.Slow: judge.Ignored},
	}
	for _, b := range stored.GetBaselines() {
		w.past[b.GetRoute()] = Usage{judge.CountsOf(b.GetCounts()), b.GetSeconds()}
		if b.GetRoute() == Unrouted || w.affects(b.GetRoute()) {
			w.combined.addBaseline(w.past[b.GetRoute()])
		}
	}
	return w
}

func (w *Watch) affects(route string) bool {
	return w.change.affects(route) || w.stored.GetPredecessors()[route] != "" && w.change.owns(route)
}

func (w *Watch) route(name string) *watched {
	r := w.routes[name]
	if r != nil {
		return r
	}
	r = &watched{Pair: judge.NewPair(), affected: w.affects(name), excused: slices.Contains(w.stored.GetAccepted(), name)}
	if w.change.before.Routes[name] != nil { // otherwise its traffic is from an older config, and an earlier time
		r.addBaseline(w.past[name])
	}
	if from := w.stored.GetPredecessors()[name]; from != "" {
		r.addBaseline(w.past[from])
		if w.change.after.Routes[from] != nil { // a part of a route's requests may always have been slower
			r.ignored[judge.Slow] = judge.Ignored
		}
	}
	if w.change.limits(name) {
		r.ignored[judge.ClientErrors], r.ignored[judge.Slow] = judge.Ignored, judge.Ignored
	}
	w.routes[name] = r
	return r
}

// Excuse excludes a route from the verdict, because its failures have another cause.
func (w *Watch) Excuse(route string) { w.route(route).excused = true }

// Observe adds the requests since the previous call on the nodes that serve the revision.
func (w *Watch) Observe(samples Samples) {
	var latest period
	latest.add(w.previous, samples, func(before, _ *fleetv1.Sample) bool {
		return before.GetRevision() >= w.stored.GetRevision()
	})
	w.previous, w.seconds = samples, w.seconds+latest.seconds
	var combined judge.Counts
	for name, counts := range latest.routes {
		r := w.route(name)
		if r.Observe(counts, judge.Counts{}); r.affected || name == Unrouted {
			combined.Add(counts)
		}
	}
	w.combined.Observe(combined, judge.Counts{})
}

// Judge returns the verdict so far. It calls probe before it blames the change for a backend that the route already had.
func (w *Watch) Judge(probe Probe) judge.Result {
	var affected, unaffected []string
	var requests uint64
	for _, name := range slices.Sorted(maps.Keys(w.routes)) {
		if r := w.routes[name]; r.affected {
			now, _ := r.Counts()
			affected, requests = append(affected, name), requests+now.Requests
		} else if name != Unrouted {
			unaffected = append(unaffected, name)
		}
	}
	verdict, pairs, general := judge.Inconclusive, len(affected)+1, w.ambient(unaffected)
	if len(unaffected) == 0 {
		general[judge.Slow] = w.generalSlowdown(affected)
	}
	for _, name := range affected {
		result := w.judge(w.routes[name], pairs, general)
		if result.Verdict == judge.Worse && !w.backendIsAtFault(name, unaffected, probe) {
			result.Route, result.Reason = name, fmt.Sprintf("route %s: %s before the change", name, result.Reason)
			return result
		}
		if result.Verdict != judge.Inconclusive {
			verdict = judge.NotWorse
		}
	}
	if result := w.judge(w.combined, pairs, general); result.Verdict == judge.Worse {
		result.Reason = "the changed routes and unmatched requests: " + result.Reason + " before the change"
		return result
	}
	counted := visible.Count(int(requests), "request") + " on the changed routes"
	if verdict == judge.Inconclusive {
		return judge.Result{Reason: "too little traffic to judge: " + counted}
	}
	return judge.Result{Verdict: verdict, Reason: "no regression in " + counted}
}

// Obstacle returns an opening that forbids the rollback of a regression, or nil. A rollback may widen
// the match of a route that remains, if the regression is that route's lost requests, as after a typo
// in its host.
func (w *Watch) Obstacle(regression judge.Result) *opens.Opening {
	for _, o := range w.change.Reopens() {
		misrouted := regression.Route == "" || !w.change.affects(regression.Route) ||
			w.stored.GetPredecessors()[regression.Route] == o.Route
		if o.Kind == opens.Weakened || o.Was == "" || !misrouted || !w.lostRequests(o.Route, o.Was) {
			return &o
		}
	}
	return nil
}

// lostRequests reports whether a route gets less than half of its earlier successful requests.
func (w *Watch) lostRequests(before, after string) bool {
	past := w.past[before]
	now, _ := w.route(after).Counts()
	return past.Seconds > 0 && float64(now.Good()) < float64(past.Good())/past.Seconds*w.seconds/2
}

// generalSlowdown estimates the ambient slowdown if the change affects every route, from those that keep their backends.
func (w *Watch) generalSlowdown(affected []string) float64 {
	kept := slices.DeleteFunc(slices.Clone(affected), func(name string) bool { return !w.keepsBackends(name) })
	if len(kept) < 3 { // a median of fewer would hide a single route's regression
		return assumedSlowdown
	}
	return w.ambient(kept)[judge.Slow]
}

func (w *Watch) keepsBackends(name string) bool {
	return w.change.keepsBackends(cmp.Or(w.stored.GetPredecessors()[name], name), name)
}

func (w *Watch) judge(r *watched, pairs int, ambient judge.Excess) judge.Result {
	if r.excused {
		return judge.Result{Verdict: judge.NotWorse}
	}
	for m, ignored := range r.ignored {
		ambient[m] = max(ambient[m], ignored)
	}
	// 4xx responses count only if they are new and replace successful ones, which rules out a scanner.
	now, _ := r.Counts()
	if float64(now.Good()) > r.goodRate*w.seconds/2 || float64(now.ClientErrors) < 2*r.refusedRate*w.seconds {
		ambient[judge.ClientErrors] = judge.Ignored
	}
	if w.seconds < min(slowAfter, w.stored.GetDuration().AsDuration()/2).Seconds() {
		ambient[judge.Slow] = judge.Ignored
	}
	return r.Judge(pairs, ambient)
}

// backendIsAtFault reports whether a rollback would not help a route that has regressed, because it has the same
// backends as before and those are down, or also fail for unaffected routes.
func (w *Watch) backendIsAtFault(name string, unaffected []string, probe Probe) bool {
	c, r := w.change, w.routes[name]
	backends := backendsOf(c.after, name)
	if len(backends) == 0 || !w.keepsBackends(name) {
		return false
	}
	siblings := slices.DeleteFunc(slices.Clone(unaffected), func(other string) bool {
		return !intersect(backends, backendsOf(c.after, other))
	})
	if w.judge(r, 1, w.ambient(siblings)).Verdict != judge.Worse {
		return true
	}
	pools := poolsOf(c.after.Routes[name])
	r.excused = failureOf(pools, probe(pools, nil).GetLive()) != ""
	return r.excused
}

// ambient returns the median excess of the routes that have enough requests.
func (w *Watch) ambient(routes []string) (median judge.Excess) {
	var all []judge.Excess
	for _, name := range routes {
		if now, before := w.routes[name].Counts(); min(now.Requests, before.Requests) >= fewRequests {
			all = append(all, w.routes[name].Excess())
		}
	}
	if len(all) == 0 {
		return median
	}
	for m := range median {
		slices.SortFunc(all, func(a, b judge.Excess) int { return cmp.Compare(a[m], b[m]) })
		median[m] = all[(len(all)-1)/2][m]
	}
	return median
}
