package judge

import (
	"fmt"
	"math"
)

// Pair compares one set of traffic, the candidate, with a baseline: a route after a change with its own past, or a
// service's new members with its old ones. It is not safe for concurrent use.
//
// A regression must be significant, which a sequential test decides, and large. Latency is measured in histogram
// buckets, so a slowdown counts from a factor of about 2.5.
type Pair struct {
	candidate, baseline Counts
	bets                [measures]sequentialTest
}

// Excess is the amount by which a candidate is worse than its baseline, indexed by [Metric]: a difference of shares,
// or for Slow, of the mean histogram bucket.
type Excess [measures]float64

// Ignored, as an ambient [Excess], excludes a metric from the verdict.
const Ignored = math.MaxFloat64

// relevantExcess is the smallest excess that justifies a rollback. For Slow it is above 1, because a tiny slowdown
// can move every request into the next bucket.
var relevantExcess = Excess{Errors: 0.03, ClientErrors: 0.2, Slow: 1.1}

const (
	// minRequests is the number of requests that a set needs for its latency, or the absence of failures, to count.
	minRequests = 10
	// noiseBucket is the bucket that ends at 5 ms. Differences below that are mostly scheduling noise.
	noiseBucket = 2
	// bucketRatio is the mean ratio of adjacent bucket bounds.
	bucketRatio = 2.15
)

// NewPair returns an empty Pair.
func NewPair() *Pair {
	p := &Pair{}
	for m := range p.bets {
		p.bets[m] = newSequentialTest()
		p.bets[m].deposit()
	}
	return p
}

// Observe adds the requests of one interval. Either set may be empty, so a baseline from the past is passed once,
// without a candidate. Total failure is proven after about four intervals with requests; a shorter burst never is.
func (p *Pair) Observe(candidate, baseline Counts) {
	p.candidate.Add(candidate)
	p.baseline.Add(baseline)
	if candidate.Requests == 0 {
		return
	}
	slow := p.baseline.slowBucket()
	observed, concurrent, usual := candidate.tally(slow), baseline.tally(slow), p.baseline.tally(slow)
	for m := range Metric(measures) {
		// An upper confidence bound, since a small baseline may contain no failures by chance.
		expected := slack[m] * max((usual.bad[m]+2*math.Sqrt(usual.bad[m])+2)/(usual.requests+2), tolerated[m])
		if m == Errors {
			expected = min(expected, max(unknownShare, 2*usual.rate(m)))
		}
		if expected = max(expected, concurrent.rate(m)); expected < 1 {
			p.bets[m].observe(observed.rate(m), expected)
		}
	}
}

// Counts returns the sums of the observed requests.
func (p *Pair) Counts() (candidate, baseline Counts) { return p.candidate, p.baseline }

// Excess returns the amount by which the candidate has been worse so far, whether or not that is significant.
func (p *Pair) Excess() (e Excess) {
	candidate, baseline := p.candidate.tally(math.MaxInt), p.baseline.tally(math.MaxInt)
	for _, m := range []Metric{Errors, ClientErrors} {
		e[m] = max(candidate.rate(m)-baseline.rate(m), 0)
	}
	// Failures are often fast, so a route that has been fixed would appear slower.
	if min(candidate.requests, baseline.requests) >= minRequests && baseline.served() >= 0.75*baseline.requests {
		e[Slow] = max(p.candidate.meanBucket()-p.baseline.meanBucket(), 0)
	}
	return e
}

// Judge returns the verdict on all observations so far. pairs is the number of Pairs that can cause the same
// rollback, which raises the threshold. ambient is the excess of traffic that the change cannot have affected.
//
// A reason ends with the baseline's request count; the caller appends where those were served.
func (p *Pair) Judge(pairs int, ambient Excess) Result {
	slow, excess := p.baseline.slowBucket(), p.Excess()
	candidate, baseline := p.candidate.tally(slow), p.baseline.tally(slow)
	for m := range Metric(measures) {
		if p.bets[m].total() < float64(pairs)/falseAlarm || excess[m]-ambient[m] < max(relevantExcess[m], ambient[m]) {
			continue
		}
		r := Result{Verdict: Worse, Metric: m, Updated: candidate.share(m), Others: baseline.share(m)}
		r.Reason = fmt.Sprintf("%s of %d requests %s, compared with %s of %d", percent(r.Updated), r.Updated.Requests,
			symptom(m, &candidate), percent(r.Others), r.Others.Requests)
		if m == Slow {
			r.Reason = fmt.Sprintf("%d requests were about %.0f times slower than the %d", r.Updated.Requests,
				math.Pow(bucketRatio, excess[m]), r.Others.Requests)
		}
		return r
	}
	r := Result{Updated: candidate.share(Errors), Others: baseline.share(Errors)}
	if candidate.requests >= minRequests {
		r.Verdict = NotWorse
	}
	return r
}

// meanBucket returns the mean index of the requests' latency buckets, which is linear in the logarithm of the
// geometric mean latency, and so is insensitive to outliers.
func (c Counts) meanBucket() float64 {
	var sum, requests uint64
	for i, n := range c.Durations {
		sum, requests = sum+n*uint64(max(i, noiseBucket)), requests+n
	}
	return float64(sum) / float64(max(requests, 1))
}
