package safe

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/pyserve/pyserve/config/opens"
	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/counts"
	"github.com/pyserve/pyserve/control/judge"
	"github.com/pyserve/pyserve/control/traffic"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// assumedSlowdown is the ambient slowdown, in buckets, if there are no routes from which to estimate it.
const assumedSlowdown = 0.3

// Watch compares each route that a change affects with its own past. The other routes reveal a general
// outage. A Watch is not safe for concurrent use.
type Watch struct {
	// Foreign, if set, reports whether another owner has since changed a route.
	Foreign func(route string) bool

	change   *Change
	stored   *storev1.Watch
	past     traffic.ByRoute
	previous traffic.Samples
	elapsed  time.Duration // of observed traffic
	routes   map[string]*watched
	// combined is the sum of the affected routes and the unmatched requests. It reveals requests that
	// have lost their route, if the replay could not predict that.
	combined *watched
	// unmatched is the number of requests without a route whose paths succeeded before.
	unmatched uint64
}

type watched struct {
	*judge.Pair
	affected, excused bool
	// accepted is set if the user has accepted the route's predicted harm. Errors from a backend are
	// never that harm.
	accepted bool
	// restricted is set if the route is meant to deny more clients.
	restricted bool
	ignored    judge.Excess
	lockout    lockout
}

// NewWatch starts or resumes a stored watch.
func NewWatch(c *Change, stored *storev1.Watch) *Watch {
	w := &Watch{change: c, stored: stored, past: traffic.ByRoute{}, routes: map[string]*watched{}}
	sources := []string{Unrouted}
	for _, b := range stored.GetBaselines() {
		w.past[b.GetRoute()] = traffic.Usage{Counts: counts.Of(b.GetCounts()), Seconds: b.GetSeconds()}
		if w.affects(b.GetRoute()) {
			sources = append(sources, b.GetRoute())
		}
	}

	w.combined = &watched{
		Pair: w.newPair(false, sources...), excused: len(stored.GetAccepted()) > 0 || c.RejectsClients(),
		ignored: judge.Excess{judge.Errors: judge.Ignored, judge.Slow: judge.Ignored},
	}
	for _, name := range slices.Concat(sources[1:], stored.GetRestricted()) {
		w.route(name) // a route whose requests all hang or fail their handshakes is in no sample
	}
	return w
}

// newPair returns a Pair whose baseline is the past of some routes.
func (w *Watch) newPair(partial bool, routes ...string) *judge.Pair {
	o := judge.Options{Partial: partial, Length: w.stored.GetDuration().AsDuration()}
	for _, name := range routes {
		o.Past.Add(w.past[name].Counts)
		o.Seconds = max(o.Seconds, w.past[name].Seconds)
	}
	return judge.NewPair(o)
}

func (w *Watch) affects(route string) bool {
	return w.change.affects(route) || w.stored.GetPredecessors()[route] != "" && w.change.owns(route)
}

func (w *Watch) route(name string) *watched {
	if r := w.routes[name]; r != nil {
		return r
	}

	c, from := w.change, cmp.Or(w.stored.GetPredecessors()[name], w.change.predecessor(name))
	var sources []string
	if c.before.Routes[name] != nil { // otherwise its traffic is from an older config, and an earlier time
		sources = append(sources, name)
	}
	if from != "" && from != name {
		sources = append(sources, from)
	}
	// A part of a route's requests may always have been slower, or rare.
	partial := from != name && c.after.Routes[from] != nil ||
		slices.Contains(slices.Collect(maps.Values(w.stored.GetPredecessors())), name)
	restricted := c.limits(name) || slices.Contains(w.stored.GetRestricted(), name)

	r := &watched{
		Pair: w.newPair(partial || restricted, sources...), restricted: restricted,
		affected: w.affects(name) && c.after.Routes[name] != nil,
		accepted: slices.Contains(w.stored.GetAccepted(), name), excused: !succeeds(c.after.Routes[name]),
	}
	if partial || r.accepted || restricted {
		r.ignored[judge.Slow] = judge.Ignored
	}
	if r.accepted {
		r.ignored[judge.ClientErrors] = judge.Ignored
	}
	r.lockout.locked = slices.Contains(w.stored.GetLockedOut(), name)
	w.routes[name] = r
	return r
}

// succeeds reports whether a route is meant to have successes. r may be nil.
func succeeds(r *resourcev1.Route) bool { return r.GetRespond().GetStatus() < http.StatusBadRequest }

// Excuse excludes a route from the verdict, because its failures have another cause.
func (w *Watch) Excuse(route string) { w.route(route).excused = true }

// Observe adds the requests since the previous call on the nodes that serve the revision.
func (w *Watch) Observe(samples traffic.Samples) {
	latest, length := traffic.Between(w.previous, samples, w.stored.GetRevision())
	w.previous, w.elapsed = samples, w.elapsed+length
	w.unmatched += latest[Unrouted].KnownRejected

	handshakes := float64(latest[traffic.Handshakes].Requests)
	if usual := w.past[traffic.Handshakes]; usual.Seconds > 0 {
		handshakes -= 2 * float64(usual.Requests) * length.Seconds() / usual.Seconds
	}
	delete(latest, traffic.Handshakes)
	for name := range latest {
		w.route(name)
	}

	var combined counts.Counts
	for name, r := range w.routes {
		i := judge.Interval{Length: length, Candidate: latest[name].Counts}
		if w.change.affectsConnections(name) {
			i.Handshakes = handshakes
		}
		if r.restricted {
			r.lockout.observe(i)
			i = withoutDenials(i)
		}
		r.Observe(i)
		r.excused = r.excused || r.accepted && i.Candidate.NoResponse > 0
		r.excused = r.excused || w.Foreign != nil && w.Foreign(name)
		if !r.excused && (w.affects(name) || name == Unrouted) {
			combined.Add(i.Candidate)
		}
	}
	w.combined.Observe(judge.Interval{Length: length, Candidate: combined})
}

// split returns the observed routes that the change affects, and the others.
func (w *Watch) split() (affected, unaffected []string) {
	for _, name := range slices.Sorted(maps.Keys(w.routes)) {
		if w.routes[name].affected {
			affected = append(affected, name)
		} else if w.change.after.Routes[name] != nil {
			unaffected = append(unaffected, name)
		}
	}
	return affected, unaffected
}

// Regression returns a Worse verdict if a route's usual successes have not continued. It calls probe
// before it blames the change for a backend that the route already had. unhealthy reports whether a route
// has no healthy backend.
func (w *Watch) Regression(probe Probe, unhealthy func(route string) bool) judge.Result {
	affected, unaffected := w.split()
	pairs, general := len(affected)+1, w.ambient(unaffected)
	if len(unaffected) == 0 {
		general[judge.Slow] = w.generalSlowdown(affected)
	}

	for _, name := range affected {
		r := w.routes[name]
		result := r.judge(pairs, general)
		if result.Verdict == judge.Worse && !w.backendIsAtFault(name, result, unaffected, probe) {
			return ofRoute(name, result)
		}
	}
	if result := w.combined.judge(pairs, general); result.Verdict == judge.Worse {
		result.Reason = "the changed routes and unmatched requests: " + result.Reason + " before the change"
		return result
	}

	for _, name := range w.change.newHealthChecks() {
		if r := w.route(name); !r.excused && !r.accepted &&
			!slices.Contains(w.stored.GetUnhealthy(), name) && unhealthy(name) &&
			!w.isUnreachable(name, probe) {
			reason := fmt.Sprintf("route %s: the changed health check fails for every backend", name)
			return judge.Result{Verdict: judge.Worse, Route: name, Reason: reason}
		}
	}
	return w.Outage(slices.Concat(affected, w.change.rematched()), probe)
}

// Outage returns a Worse verdict if one of the routes has had only failures. See [judge.Pair.Outage].
func (w *Watch) Outage(routes []string, probe Probe) judge.Result {
	_, unaffected := w.split()
	unaffected = slices.DeleteFunc(unaffected, func(name string) bool { return slices.Contains(routes, name) })
	general := w.ambient(unaffected)

	for _, name := range routes {
		r, elsewhere := w.route(name), uint64(0)
		if w.change.removes(w.change.predecessor(name)) && !w.combined.excused {
			elsewhere = w.unmatched
		}
		result := r.Outage(r.without(general), elsewhere)
		if r.excused || result.Verdict != judge.Worse || w.backendIsAtFault(name, result, unaffected, probe) {
			continue
		}

		result = ofRoute(name, result)
		if now, _ := r.Counts(); now.Requests == 0 && elsewhere > 0 {
			result.Route = "" // its requests are lost; see Obstacle
		}
		return result
	}
	return judge.Result{}
}

func ofRoute(name string, r judge.Result) judge.Result {
	r.Route, r.Reason = name, fmt.Sprintf("route %s: %s before the change", name, r.Reason)
	return r
}

// Confirming reports whether the watch must go on, to tell a regression from a hiccup.
func (w *Watch) Confirming() bool {
	for _, r := range w.routes {
		if r.affected && !r.excused && r.Confirming() {
			return true
		}
	}
	return false
}

// Succeeded reports whether a route has had a success, or needs none.
func (w *Watch) Succeeded(route string) bool {
	return w.route(route).excused || w.route(route).Successes() > 0
}

// Evidence describes what the watch has seen, if it has found no regression. If that proves nothing, it
// also returns the changed routes without a success.
func (w *Watch) Evidence() (text string, proven bool, unproven []string) {
	var requests, successes uint64
	var direct, indirect []string
	for _, name := range slices.Sorted(maps.Keys(w.change.after.Routes)) {
		if !w.affects(name) || !succeeds(w.change.after.Routes[name]) {
			continue
		}
		r := w.route(name)
		now, past := r.Counts()
		requests, successes = requests+now.Requests, successes+r.Successes()
		switch {
		case r.Successes() > 0:
		case past.Good() > 0 || w.change.Modifies(name):
			direct = append(direct, name)
		default: // an idle route of a changed listener
			indirect = append(indirect, name)
		}
	}

	counted := visible.Count(int(requests), "request") + " on the changed routes"
	switch {
	case successes == 0 && len(direct)+len(indirect) == 0:
		return "no changed route to compare", true, nil
	case len(direct) == 0 && successes >= fewSuccesses:
		return "no regression in " + counted, true, nil
	case successes < fewSuccesses && requests >= 2*fewSuccesses:
		return fmt.Sprintf("%d of %s succeeded", successes, counted), false,
			limited(append(direct, indirect...))
	case successes >= fewSuccesses:
		counted += ", but no success on " + abbreviate(direct)
	}
	return "too little traffic to judge: " + counted, false, limited(append(direct, indirect...))
}

// fewSuccesses is the number of successes that proves a change.
const fewSuccesses = 10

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
	past, successes := w.past[before], float64(w.route(after).Successes())
	return successes == 0 && w.unmatched > 0 ||
		past.Seconds > 0 && successes < float64(past.Good())/past.Seconds*w.elapsed.Seconds()/2
}

// generalSlowdown estimates the ambient slowdown if the change affects every route, from those that keep
// their backends.
func (w *Watch) generalSlowdown(affected []string) float64 {
	kept := slices.DeleteFunc(slices.Clone(affected), func(name string) bool { return !w.keepsBackends(name) })
	if len(kept) < 3 { // a median of fewer would hide a single route's regression
		return assumedSlowdown
	}
	return w.ambient(kept)[judge.Slow]
}

func (w *Watch) keepsBackends(name string) bool {
	return w.change.keepsBackends(cmp.Or(w.stored.GetPredecessors()[name], w.change.predecessor(name)), name)
}

func (r *watched) judge(pairs int, ambient judge.Excess) judge.Result {
	if r.excused {
		return judge.Result{}
	}
	return r.Judge(pairs, r.without(ambient))
}

// without returns an ambient excess that also excludes the route's ignored metrics.
func (r *watched) without(ambient judge.Excess) judge.Excess {
	for m, ignored := range r.ignored {
		ambient[m] = max(ambient[m], ignored)
	}
	return ambient
}

// backendIsAtFault reports whether a rollback would not help a route that has regressed, because it has
// the same backends as before and those are down, or also fail for unaffected routes.
func (w *Watch) backendIsAtFault(name string, regression judge.Result, unaffected []string, probe Probe) bool {
	c, r := w.change, w.routes[name]
	backends := backendsOf(c.after, name)
	if len(backends) == 0 || !w.keepsBackends(name) {
		return false
	}

	siblings := slices.DeleteFunc(slices.Clone(unaffected), func(other string) bool {
		return !intersect(backends, backendsOf(c.after, other))
	})
	m := regression.Metric
	if shared := w.ambient(siblings)[m]; shared > 0 && 2*shared >= r.Excess()[m] {
		return true
	}
	return w.isUnreachable(name, probe)
}

// isUnreachable reports whether a route has kept its backends and cannot reach them, and if so excuses it.
func (w *Watch) isUnreachable(name string, probe Probe) bool {
	pools := poolsOf(w.change.after, name)
	w.routes[name].excused = w.keepsBackends(name) && failureOf(pools, probe(pools, nil).GetLive()) != ""
	return w.routes[name].excused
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
