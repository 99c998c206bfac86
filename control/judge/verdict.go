package judge

import (
	"math"
)

const (
	// falseAlarm is the false positive rate: the probability that a harmless revision is judged a regression,
	// across all routes and samples.
	falseAlarm = 0.001
	// relevantShare is the minimum share of total traffic at which a wave waits until a route has been compared.
	// Routes with less traffic can still trigger a rollback.
	relevantShare = 0.005
	// To pass, a route with at least relevantShare of the traffic needs a minimum number of observations in
	// total (longest) and in the current wave (settled). The total is higher because a slowdown takes longer to
	// detect than a failure.
	longest = 12
	settled = 5
	// missingGood is the fraction by which successful requests must fall short of the expected number before 4xx
	// responses count against a route.
	missingGood = 0.5
	// explained is the fraction of the excess failed requests that the drop in successful requests must account
	// for.
	explained = 0.5
	// persistent is the number of observations after which a steady error rate is attributed to the revision
	// even without a drop in successful requests, since growing traffic can hide the drop.
	persistent = 30
	// smallCluster is the maximum number of nodes in a small cluster. In a small cluster, a regression needs
	// stronger evidence unless it has persisted since the update.
	smallCluster = 4
)

// relevantDifference is the minimum increase in the fraction of failed or slow requests that justifies a
// rollback, per metric.
var relevantDifference = [measures]float64{Errors: 0.01, ClientErrors: 0.2, Slow: 0.1}

// judge returns the verdict on all evidence so far.
func (c *Comparison) judge() Result {
	if !c.started {
		return Result{Reason: "no node has the new revision yet"}
	}
	if failed := c.outright(); failed != nil {
		result := c.finding(failed)
		result.Verdict = Worse
		return result
	}
	limit := float64(measures*len(c.routes)) / falseAlarm
	proven, likely := c.suspect(limit), c.suspect(math.Sqrt(limit))
	if proven != nil && proven.name == allRequests && c.oneClient(proven) {
		proven = nil
	}
	if proven != nil {
		if proven.name == allRequests {
			proven = likely // may name a single route
		}
		result := c.finding(proven)
		result.Verdict = Worse
		return result
	}
	if lost, ok := c.lostRoute(); ok {
		return lost
	}
	if likely != nil {
		result := c.finding(likely)
		result.Reason = "inconclusive so far: " + result.Reason
		return result
	}
	return c.sufficient(limit)
}

// suspicion is a suspected regression in one metric of a route.
type suspicion struct {
	*route
	name    string
	measure Metric
}

// suspect returns the route with the most excess failed or slow requests, considering only routes whose
// sequential test has reached the threshold given by capital. If no individual route qualifies, it may return
// the aggregate of all routes. It returns nil if nothing qualifies.
func (c *Comparison) suspect(capital float64) *suspicion {
	var found *suspicion
	most := 0.0
	for name, r := range c.routes {
		for m := range Metric(measures) {
			if total := r.bets[m].total(); total < capital || !r.harmed(m) || total < c.required(capital, r, m) {
				continue
			}
			more := r.updated.bad[m] - r.usual.bad[m]
			if found == nil || found.name == allRequests || name != allRequests && more > most {
				found, most = &suspicion{r, name, m}, more
			}
		}
	}
	return found
}

// required returns the capital that a route's sequential test must reach for a Worse verdict. The threshold is
// higher for symptoms of a transient single-node disturbance, such as errors from one client or a busy machine
// slowing most routes. In a small cluster, such a disturbance is likely to hit an updated node, so the threshold
// is also higher for symptoms that have not persisted since the update.
func (c *Comparison) required(capital float64, r *route, m Metric) float64 {
	updated := 0
	for _, n := range c.nodes {
		if n.updated {
			updated++
		}
	}
	small := len(c.nodes) <= smallCluster
	switch {
	case small && !r.steady(m):
		return math.Pow(capital, 4)
	case m == Slow && c.mostAreSlow():
		return capital * capital
	case m == Errors && r.updated.rate(m) < 0.5 && !small && updated == 1:
		return math.Pow(capital, 1.5)
	}
	return capital
}

// steady reports whether the fraction of failed or slow requests has stayed near its current level since the
// first node was updated.
func (r *route) steady(m Metric) bool { return r.timeline.steady(m, r.reference(m)) }

// reference returns the expected fraction of failed or slow requests: the higher of the updated nodes' baseline
// and the other nodes' current fraction.
func (r *route) reference(m Metric) float64 { return max(r.others.rate(m), r.usual.rate(m)) }

// mostAreSlow reports whether most routes are slower on the updated nodes.
func (c *Comparison) mostAreSlow() bool {
	slow, all := 0, 0
	for name, r := range c.routes {
		if name == allRequests || r.updated.requests < fewRequests {
			continue
		}
		all++
		if r.updated.rate(Slow) > slack[Slow]*r.reference(Slow) {
			slow++
		}
	}
	return all > 2 && 2*slow > all
}

// harmed reports whether metric m is substantially worse on the updated nodes and failures have replaced
// successful requests. A single misbehaving client also raises the failure rate, but does not reduce the number
// of successes. The second condition is waived for a low error rate, because the drop in successes would be
// indistinguishable from a dip in traffic.
func (r *route) harmed(m Metric) bool {
	share, reference := r.updated.rate(m), r.reference(m)
	switch {
	case share < margin*reference || share < reference+relevantDifference[m]:
		return false
	case m == ClientErrors:
		return r.replaced(m, missingGood)
	case m == Errors && r.observations >= persistent && r.steady(m): // client errors rarely persist this long
		return true
	case m == Errors && share > 0.25 && r.expected.requests > 0:
		return r.replaced(m, share/2)
	}
	return true
}

// replaced reports whether successful requests fell short of the expected number by more than share, and whether
// that shortfall accounts for the excess failures. Without the second condition, a misbehaving client during a
// low-traffic period would look like a broken route. That condition is waived if almost no requests succeed,
// because retrying clients turn one successful request into several failures.
func (r *route) replaced(m Metric, share float64) bool {
	expected := r.expected.good(m)
	missing := expected - r.updated.good(m)
	return missing > share*expected && (missing > explained*(r.updated.bad[m]-r.usual.bad[m]) || missing > 0.9*expected)
}

// oneClient reports whether most excess failures belong to a route whose successful requests have not dropped.
// If so, the failures are attributed to a single client and ignored.
func (c *Comparison) oneClient(all *suspicion) bool {
	found := c.contributor(all)
	if found.name == allRequests || found.name == unrouted || found.usual.requests == 0 {
		return false
	}
	more := func(r *route) float64 { return r.updated.bad[all.measure] - r.usual.bad[all.measure] }
	return 2*more(found.route) > more(all.route) && !found.harmed(all.measure)
}

// sufficient returns NotWorse if every relevant route has enough evidence, and Inconclusive otherwise.
func (c *Comparison) sufficient(limit float64) Result {
	all := c.routes[allRequests]
	if all == nil {
		return Result{Reason: "no node has sent two samples yet"}
	}
	result := Result{Verdict: NotWorse, Updated: all.updated.share(Errors), Others: all.others.share(Errors)}
	for name, r := range c.routes {
		relevant := r.others.requests >= relevantShare*all.others.requests && r.others.requests > 0
		if name != allRequests && (!relevant || r.abandoned() || c.isForeign(name)) {
			continue
		}
		if !r.compared(limit) || r.recent < settled {
			result.Verdict = Inconclusive
		}
	}
	result.Reason = c.coverage(limit, result.Verdict == NotWorse)
	return result
}

// compared reports whether there is enough evidence to have detected a failure of the route.
func (r *route) compared(limit float64) bool {
	// For a route with a high baseline error rate, r.power never reaches the threshold, so fall back to the
	// observation count.
	return r.observations >= longest && (r.power >= math.Log(limit) || r.observations >= 3*longest)
}

// abandoned reports whether a busy route gets no requests on the updated nodes, because the new revision
// removed or renamed it. It allows for a few requests that started on the old revision.
func (r *route) abandoned() bool {
	return r.start.expected.requests >= fewRequests*(1+r.start.updated.requests)
}
