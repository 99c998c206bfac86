package judge

import "math"

const (
	// margin is the factor by which the fraction of failed or slow requests may exceed the expected fraction.
	margin = 1.5
	// unknownShare is the fraction of failed requests that is tolerated when there is no baseline.
	unknownShare = 0.25
	// If the other nodes served fewer than fewRequests requests, their failure rate cannot be estimated, so up
	// to maxMergedSamples samples are merged into one observation.
	fewRequests      = 20
	maxMergedSamples = 10
	// minHistory is the number of requests needed to choose the latency threshold above which a request counts
	// as slow.
	minHistory = 100
	// maxHandicap caps the factor by which the acceptable failure rate is raised for a node whose baseline is
	// worse than the other nodes' baseline.
	maxHandicap = 20
)

// tolerated is the fraction of a node's requests that may fail or be slow regardless of its baseline and of the
// other nodes' results.
var tolerated = [measures]float64{Errors: 0.01, ClientErrors: 0.05, Slow: 0.05}

// slack is the factor by which the expected fraction of failed or slow requests is multiplied for the sequential
// test. It is lower for slow requests than for errors: every route has some slow requests, so their fraction is
// well estimated, whereas errors are rare and bursty.
var slack = [measures]float64{Errors: margin, ClientErrors: margin, Slow: 1.2}

// route holds the request statistics and sequential tests that compare the updated nodes with the other nodes on
// one route.
type route struct {
	slow int // index of the first slow latency bucket
	// pending is the observation being accumulated.
	pending observation
	bets    [measures]sequentialTest

	// Sums of all observations since the first update. usual and expected are predictions for the updated
	// nodes, based on their baseline and on the other nodes' current results, respectively.
	updated, others, usual, expected tally

	start    earlyCounts
	timeline timeline

	// power is the logarithm of the factor by which the sequential test's capital would have grown if half of
	// the updated nodes' requests had failed.
	power float64
	// observations is the number of observations in which the updated nodes received requests. recent is the
	// number of such observations in the current wave.
	observations, recent int
}

// observation holds a route's counts on the updated nodes and on the other nodes over the same period.
type observation struct {
	samples         int
	updated, others tally
	usual           tally
	// volume is the updated nodes' expected successful requests per second, assuming the pre-rollout traffic
	// distribution.
	volume float64
}

func newRoute() *route {
	r := &route{slow: math.MaxInt}
	for m := range r.bets {
		r.bets[m] = newSequentialTest()
	}
	return r
}

// chooseSlow sets the latency threshold for slow requests once the route has served minHistory requests.
func (r *route) chooseSlow(others *history) {
	if r.slow == math.MaxInt && others != nil && others.Requests >= minHistory {
		r.slow = slowBucket(others.Durations)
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
	p.samples++
	p.updated.add(l.updated)
	p.others.add(l.others)
	p.usual.add(l.usual)
	p.volume = l.volume
	known := others != nil && others.Requests > 0
	if p.samples < maxMergedSamples && (p.updated.requests == 0 || known && p.others.requests < fewRequests) {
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

// observe feeds a complete observation to each metric's sequential test.
func (r *route) observe(p *observation, others *history, known bool) {
	r.observations++
	r.recent++
	var average tally
	if known {
		average = tallyOf(others.Counts, r.slow)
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

// trend returns the ratio of the other nodes' current share of slow requests to their baseline share, capped at
// 1. Without this factor, a past busy hour would mask a slowdown during a low-traffic period. The trend is 1 for
// errors, which are too rare to show a trend.
func (r *route) trend(m Metric, average *tally) float64 {
	before := average.rate(m)
	if m != Slow || before == 0 {
		return 1
	}
	return min((r.others.bad[m]+pastWeight*before)/(r.others.requests+pastWeight)/before, 1)
}

// acceptable returns the largest fraction of failed or slow requests that is not evidence against the new
// revision. average is the other nodes' baseline, and trend is the factor by which that baseline has changed.
func (p *observation) acceptable(m Metric, average *tally, trend float64) float64 {
	usual := p.usual.rate(m)
	if average.requests == 0 || p.others.requests == 0 {
		if m != Errors {
			return 1
		}
		return min(max(unknownShare, margin*usual), 1)
	}
	// Failures that also occur on the other nodes are not caused by the revision. Add 1 to their failure count,
	// since a small sample may contain no failures.
	now := (p.others.bad[m] + 1) / (p.others.requests + 1)
	now *= min(max((usual+tolerated[m])/(average.rate(m)+tolerated[m]), 1), maxHandicap)
	return min(slack[m]*max(tolerated[m], usual*trend, now), 1)
}
