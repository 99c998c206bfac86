package evidence

import "math"

const (
	// margin is by how much the share of bad requests may exceed the expected one.
	margin = 1.5
	// unknownShare is the share of errors that is accepted if nothing is known to compare with.
	unknownShare = 0.25
	// fewRequests of the other nodes are too few to know their share of bad requests. Then the requests of several looks are one
	// observation, but not of more than maxLooks.
	fewRequests = 20
	maxLooks    = 10
	// minHistory is how many requests are needed to know which ones are slow.
	minHistory = 100
	// maxHandicap bounds by how much a node may be worse than the others because it always was.
	maxHandicap = 20
)

// tolerated is the share of a node's requests that may be bad although that is neither usual for the node nor seen by others.
var tolerated = [measures]float64{Errors: 0.01, ClientErrors: 0.05, Slow: 0.05}

// slack is by how much the expected share is raised before a bet against it. Slow requests need little: every route has some, so their share is
// known well. Errors are rare and come in bursts.
var slack = [measures]float64{Errors: margin, ClientErrors: margin, Slow: 1.2}

// route is the evidence on one route.
type route struct {
	slow int // the first bucket of slow requests
	// pending is not complete yet as an observation.
	pending observation
	bets    [measures]sequentialTest

	// Sums of all observations since the first update. usual are the requests of the updated nodes as they would be by the past of these
	// nodes, expected as they would be by what the others get now.
	updated, others, usual, expected tally

	start    earlyCounts
	timeline timeline

	// power is the logarithm of what a bet would have gained if half of the requests to updated nodes had failed.
	power float64
	// observations is the number of observations with requests on updated nodes, recent those since the last update of a node.
	observations, recent int
}

// observation is what the two groups of nodes have counted for a route in the same seconds.
type observation struct {
	looks           int
	updated, others tally
	usual           tally
	// volume is how many good requests per second the updated nodes would get if traffic was spread as before the rollout.
	volume float64
}

func newRoute() *route {
	r := &route{slow: math.MaxInt}
	for m := range r.bets {
		r.bets[m] = newSequentialTest()
	}
	return r
}

// chooseSlow sets which requests count as slow, once enough is known about the route.
func (r *route) chooseSlow(others *history) {
	if r.slow == math.MaxInt && others != nil && others.Requests >= minHistory {
		r.slow = others.slowBucket()
	}
}

func (r *route) beginWave() {
	r.pending, r.recent = observation{}, 0
	for m := range r.bets {
		r.bets[m].deposit()
	}
}

func (r *route) add(l *observation, others *history) {
	r.start.add(l, others)
	p := &r.pending
	p.looks++
	p.updated.add(l.updated)
	p.others.add(l.others)
	p.usual.add(l.usual)
	p.volume = l.volume
	known := others != nil && others.Requests > 0
	if p.updated.requests == 0 && p.looks < maxLooks || known && p.others.requests < fewRequests && p.looks < maxLooks {
		return
	}
	if p.updated.requests > 0 {
		r.observe(p, others, known)
		r.timeline.add(p.updated)
	}
	if known && others.volume > 0 {
		r.expected.addScaled(&p.others, p.volume/others.volume)
	}
	r.updated.add(p.updated)
	r.others.add(p.others)
	r.usual.add(p.usual)
	r.pending = observation{}
}

// observe bets on a complete observation.
func (r *route) observe(p *observation, others *history, known bool) {
	r.observations++
	r.recent++
	var average tally
	if known {
		average = others.tally(r.slow)
	}
	for m := range Metric(measures) {
		expected := p.acceptable(m, &average, r.trend(m, &average))
		if m == Errors {
			r.power += potential(0.5, expected)
		}
		if expected < 1 {
			r.bets[m].observe(p.updated.rate(m), expected)
		}
	}
}

// trend compares the other nodes' share of slow requests since the first update to the one before: 0.5 if it has halved, and at most 1. Without this,
// a busy hour in the past would hide a route that becomes slower in a quiet one. It is 1 for errors, which are too rare to show a trend.
func (r *route) trend(m Metric, average *tally) float64 {
	before := average.rate(m)
	if m != Slow || before == 0 {
		return 1
	}
	return min((r.others.bad[m]+pastWeight*before)/(r.others.requests+pastWeight)/before, 1)
}

// acceptable returns the largest share of bad requests that says nothing against the new revision. average is what the other nodes have
// counted before, and trend how that has changed.
func (p *observation) acceptable(m Metric, average *tally, trend float64) float64 {
	usual := p.usual.rate(m)
	if average.requests == 0 || p.others.requests == 0 {
		if m != Errors {
			return 1
		}
		return min(max(unknownShare, margin*usual), 1)
	}
	// Bad requests that the others have at the same time have another cause than the revision. One more is assumed, since few requests
	// may miss them.
	now := (p.others.bad[m] + 1) / (p.others.requests + 1)
	now *= min(max((usual+tolerated[m])/(average.rate(m)+tolerated[m]), 1), maxHandicap)
	return min(slack[m]*max(tolerated[m], usual*trend, now), 1)
}
