package problems

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pyserve/pyserve/config/model"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// Failures are a notice from noticeRatio and a problem from problemRatio, if there are at least minErrors.
	noticeRatio  = 0.01
	problemRatio = 0.05
	minErrors    = 3
	// A period with fewer than enoughErrors failures is extended to longPeriod, since chance dominates small counts.
	enoughErrors = 10
	longPeriod   = 30 * time.Second

	// The history has a snapshot every snapshotInterval, for historySpan.
	snapshotInterval = 4 * time.Second
	historySpan      = causeWindow
)

// snapshot is the traffic of a few seconds, and the config that served it.
type snapshot struct {
	time     time.Time
	seconds  float32
	revision uint64
	rates    map[string]*operatorv1.Rates
	config   *model.Resources // only the listeners, and the routes in rates
	inFlight uint32
}

func (s snapshot) start() time.Time {
	return s.time.Add(-time.Duration(s.seconds * float32(time.Second)))
}

// current returns the present traffic, without the config.
func (u *update) current() snapshot {
	s := snapshot{time: u.Now, seconds: u.Traffic.GetSeconds(), revision: u.Status.GetRevision(), rates: u.Traffic.GetRoutes()}
	for _, load := range u.Traffic.GetLoad() {
		s.inFlight += load.GetInFlight()
	}
	return s
}

func (u *update) recordTraffic() {
	maps.DeleteFunc(u.outages, func(_ string, at time.Time) bool { return u.Now.Sub(at) > historySpan })
	for len(u.history) > 0 && u.Now.Sub(u.history[0].time) > historySpan {
		u.history = u.history[1:]
	}
	if n := len(u.history); u.Traffic.GetTotal() == nil || n > 0 && u.Now.Sub(u.history[n-1].time) < snapshotInterval {
		return
	}
	s := u.current()
	s.config = &model.Resources{Routes: map[string]*resourcev1.Route{}}
	if u.Config != nil {
		s.config.Listener, s.config.FurtherListeners = u.Config.Listener, u.Config.FurtherListeners
	}
	for name := range s.rates {
		if r := u.routes[name]; r != nil {
			s.config.Routes[name] = r
		}
	}
	u.history = append(slices.Clip(u.history), s) // conditions share the old array
}

func (u *update) noteOutage(route string) {
	if u.outages == nil {
		u.outages = map[string]time.Time{}
	}
	u.outages[route] = u.Now
}

// hadOutage reports whether a route was down or in maintenance during a snapshot, which explains its failures.
// Samples lag, so the period is extended.
func (u *update) hadOutage(route string, s snapshot) bool {
	return u.outages[route].After(s.start().Add(-2 * snapshotInterval))
}

// counts are the estimated numbers of requests in a period.
type counts struct{ requests, errors, seconds float32 }

func countsOf(r *operatorv1.Rates, seconds float32) counts {
	return counts{r.GetRequests() * seconds, r.GetErrors() * seconds, seconds}
}

func (c counts) failing(ratio float32) bool {
	return c.errors >= minErrors-0.5 && c.errors >= ratio*c.requests*0.999 // both are estimates
}

func (c counts) errorShare() string { return formatShare(c.errors, c.requests) }

func (c counts) describe(noun string) string {
	return fmt.Sprintf("%.0f of %.0f %s failed in the last %.0f s", c.errors, max(c.errors, c.requests), noun, c.seconds)
}

// recentCounts returns a route's current counts. If they are inconclusive, it adds the counts of earlier periods.
func (u *update) recentCounts(route string) counts {
	from := u.current()
	c := countsOf(from.rates[route], from.seconds)
	if c.errors >= enoughErrors || c.errors == 0 && c.requests >= enoughErrors {
		return c
	}
	for _, s := range slices.Backward(u.history) {
		if s.time.After(from.start().Add(time.Second)) || u.Now.Sub(s.start()) > longPeriod+snapshotInterval ||
			u.hadOutage(route, s) {
			continue
		}
		more := countsOf(s.rates[route], s.seconds)
		c, from = counts{c.requests + more.requests, c.errors + more.errors, c.seconds + more.seconds}, s
	}
	return c
}

// checkErrors reports routes whose requests fail.
func (u *update) checkErrors() {
	now := u.current()
	total := countsOf(u.Traffic.GetTotal(), now.seconds)
	unlisted := total
	for _, name := range slices.Sorted(maps.Keys(now.rates)) {
		unlisted.errors -= now.rates[name].GetErrors() * now.seconds
		route, c := u.routes[name], u.recentCounts(name)
		if name == model.NoRoute || u.routes != nil && route == nil && !u.rollingOut() || u.hadOutage(name, now) {
			continue
		}
		if c.failing(noticeRatio) {
			f := failingRequests(c, "requests to "+name, whyCommand(name))
			f.Subject, f.Routes = name, []string{name}
			if route.GetRespond().GetStatus() >= 500 {
				f.Severity, f.Notice, f.Evidence = Info, true, "the route is configured to respond with this status"
			}
			u.add(f)
		}
	}
	// In a large config, nodes report only their busiest routes.
	if !u.Traffic.GetAllRoutes() && unlisted.failing(noticeRatio) {
		u.add(failingRequests(unlisted, "all requests", "pyservectl get failures"))
	}
}

func failingRequests(c counts, what, command string) *Finding {
	f := &Finding{
		Kind: RouteFailing, Severity: Critical, Requests: c.errors / c.seconds,
		Title: c.errorShare() + " of " + what + " are failing", Evidence: c.describe("requests"),
		Command: command,
	}
	if !c.failing(problemRatio) {
		f.Severity, f.Notice = Warning, true
	}
	return f
}

// topNode returns the node with the highest rate, or "" if all rates are zero.
func (u *update) topNode(rate func(*operatorv1.Rates) float32) (node string) {
	nodes := u.Traffic.GetNodes()
	for name, r := range nodes {
		if rate(r) > rate(nodes[node]) {
			node = name
		}
	}
	return node
}

// largestFirst returns the keys, sorted by descending value.
func largestFirst(values map[string]float32) []string {
	return slices.SortedFunc(maps.Keys(values), func(a, b string) int {
		return cmp.Or(cmp.Compare(values[b], values[a]), cmp.Compare(a, b))
	})
}
