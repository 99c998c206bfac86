package judge

import (
	"fmt"
	"math"
	"time"

	"github.com/pyserve/pyserve/control/counts"
)

// Excess is the amount by which a candidate is worse than its baseline, indexed by [Metric]: a
// difference of shares, or for Slow, of the mean histogram bucket.
type Excess [measures]float64

// Ignored, as an ambient [Excess], excludes a metric from the verdict.
const Ignored = math.MaxFloat64

// relevantExcess is the smallest excess that justifies a rollback. For Slow it is above 1, because a
// tiny slowdown can move every request into the next bucket.
var relevantExcess = Excess{Errors: 0.03, ClientErrors: 0.1, Slow: 1.1}

const (
	// minRequests is the number of requests that a set needs for its latency, or the absence of
	// failures, to count.
	minRequests = 10
	// noiseBucket is the bucket that ends at 5 ms. Differences below that are mostly scheduling noise.
	noiseBucket = 2
	// longBucket is the bucket that begins at 2.5 s.
	longBucket = 11
	// bucketRatio is the mean ratio of adjacent bucket bounds.
	bucketRatio = 2.15

	// maxWarmUp limits the first half of a watch, during which backends may be slow.
	maxWarmUp = 15 * time.Second
	// A route that begins to fail after working must fail again after hiccup, within confirmWithin.
	hiccup, confirmWithin = 4 * time.Second, 14 * time.Second
	// Requests that wait for hangLimit count as hanging, if nearly all do. Otherwise they could be
	// warming up until partialHangLimit.
	hangLimit, partialHangLimit = 10 * time.Second, 25 * time.Second

	// inARow is the number of failures that proves an outage if nothing succeeds for outageLimit.
	inARow, outageLimit = 3, 2 * time.Second

	// Requests arrive in bursts, such as a page with its assets. A burst is the successes of an active
	// second, at most maxBurst. Older nodes do not report it.
	maxBurst, assumedBurst = 30, 4
)

// Options describe what a [Pair] compares.
type Options struct {
	// Past is the traffic before the change, and Seconds its duration, or zero if that is unknown.
	Past    counts.Counts
	Seconds float64
	// Share is the candidate's share of the requests if the baseline is served at the same time.
	Share float64
	// Partial is set if the candidate may get only some of the baseline's requests.
	Partial bool
	// Length is the planned duration of the comparison.
	Length time.Duration
}

// Interval holds the requests between two samples.
type Interval struct {
	Length              time.Duration
	Candidate, Baseline counts.Counts
	// Handshakes is the number of failed handshakes beyond the usual, if the change can cause them.
	Handshakes float64
}

// Pair decides whether the usual successes have continued. It compares a candidate with a baseline: a
// route after a change with its own past, or a service's new members with its old ones. It is not safe
// for concurrent use.
//
// The candidate is worse if something has replaced successes. A path that used to succeed and now fails
// shows that directly. Other failures count only if successes have fallen too, because a scanner adds
// failures without reducing successes, and at night successes fall without failures.
type Pair struct {
	Options
	baseline, total counts.Counts
	elapsed         time.Duration
	evidence

	latency counts.Histogram  // after the warm-up
	slower  [2]sequentialTest // from the start, and after the warm-up

	// worked is set for the metrics that were rare in the first requests, once settled is.
	worked  [Slow]bool
	settled bool
	// hiccupAt, failingAt and waitingAt are the times of the first regression, of the first failure of
	// a known path, and since which more requests than at first have been waiting. Zero means never.
	hiccupAt, failingAt, waitingAt time.Duration
}

// evidence is what a Pair discards after a hiccup.
type evidence struct {
	candidate  counts.Counts
	seconds    float64
	handshakes float64
	// all tests the share of all requests, and known the share of those for paths that succeeded.
	all, known [Slow]sequentialTest
}

func newEvidence() (e evidence) {
	for m := range Slow {
		e.all[m], e.known[m] = newSingleTest(), newSingleTest()
	}
	return e
}

// NewPair returns a Pair without observations.
func NewPair(o Options) *Pair {
	slower := [2]sequentialTest{newSingleTest(), newSingleTest()}
	return &Pair{Options: o, baseline: o.Past, evidence: newEvidence(), slower: slower}
}

// outcomes divides requests into the usual successes and what may replace them.
type outcomes struct {
	good       float64
	bad, known [Slow]float64
}

// outcomesOf counts redirects as successes only if they are nearly all that the baseline has.
func (p *Pair) outcomesOf(c counts.Counts) outcomes {
	o := outcomes{good: max(float64(c.Successes)-float64(c.Silent), 0)}
	o.bad = [Slow]float64{
		Errors: float64(c.Errors + c.Unanswered), ClientErrors: float64(c.Rejected + c.Silent),
	}
	o.known = [Slow]float64{Errors: float64(c.KnownFailed), ClientErrors: float64(c.KnownRejected)}

	if p.baseline.Redirects > 9*p.baseline.Successes {
		o.good += float64(c.Redirects - min(c.Redirects, c.KnownRejected))
	} else {
		o.bad[ClientErrors] += float64(c.Redirects)
	}
	return o
}

func (o outcomes) requests() float64 { return o.good + o.bad[Errors] + o.bad[ClientErrors] }

// share is a number of bad requests among others.
type share struct{ bad, requests float64 }

func (o outcomes) all(m Metric) share     { return share{o.bad[m], o.requests()} }
func (o outcomes) ofKnown(m Metric) share { return share{o.known[m], o.good + o.known[m]} }

func (s share) rate() float64 { return min(s.bad/max(s.requests, 1), 1) }

// Observe adds an interval. Total failure is proven after about four intervals with requests.
func (p *Pair) Observe(i Interval) {
	began := p.elapsed
	p.elapsed += i.Length
	p.total.Add(i.Candidate)
	p.baseline.Add(i.Baseline)
	p.noteTimes()
	if p.hiccupAt > 0 && began < p.hiccupAt+hiccup {
		return
	}

	p.candidate.Add(i.Candidate)
	p.seconds += i.Length.Seconds()
	p.handshakes += i.Handshakes
	now, concurrent, usual := p.outcomesOf(i.Candidate), p.outcomesOf(i.Baseline), p.outcomesOf(p.baseline)
	for m := range Slow {
		bet(&p.all[m], m, now.all(m), concurrent.all(m), usual.all(m))
		bet(&p.known[m], m, now.ofKnown(m), concurrent.ofKnown(m), usual.ofKnown(m))
	}

	from := slowBucket(p.baseline.Latency)
	slow := func(h counts.Histogram) share { return share{float64(h.From(from)), float64(h.From(0))} }
	tests := p.slower[:1]
	if began >= p.warmUp() {
		p.latency, tests = p.latency.Plus(i.Candidate.Latency), p.slower[:]
	}
	for n := range tests {
		bet(&tests[n], Slow, slow(i.Candidate.Latency), slow(i.Baseline.Latency), slow(p.baseline.Latency))
	}

	if !p.settled && p.elapsed >= outageLimit && p.outcomesOf(p.candidate).good >= minRequests {
		excess := p.Excess()
		for m := range Slow {
			p.worked[m] = excess[m] < 0.15
		}
		p.settled = true
	}
}

func (p *Pair) warmUp() time.Duration { return min(p.Length/2, maxWarmUp) }

func (p *Pair) noteTimes() {
	if p.failingAt == 0 && p.total.KnownFailed+p.total.KnownRejected > 0 {
		p.failingAt = p.elapsed
	}
	if p.total.Waiting <= 0 {
		p.waitingAt = 0
	} else if p.waitingAt == 0 {
		p.waitingAt = p.elapsed
	}
}

// bet gives an interval to a sequential test.
func bet(t *sequentialTest, m Metric, now, concurrent, usual share) {
	if now.requests == 0 {
		return
	}
	// An upper confidence bound, since a small baseline may contain no failures by chance.
	expected := slack[m] * max((usual.bad+2*math.Sqrt(usual.bad)+2)/(usual.requests+2), tolerated[m])
	if m == Errors {
		expected = min(expected, max(unknownShare, 2*usual.rate()))
	}
	if expected = max(expected, concurrent.rate()); expected < 1 {
		t.observe(now.rate(), expected)
	}
}

// suspect reports whether requests fail noticeably more often, whether or not that is significant.
func (p *Pair) suspect() bool {
	now, usual, excess := p.outcomesOf(p.candidate), p.outcomesOf(p.baseline), p.Excess()
	for m := range Slow {
		if now.ofKnown(m).rate()-usual.ofKnown(m).rate() > relevantExcess[m]/2 || excess[m] > relevantExcess[m] {
			return true
		}
	}
	return p.total.Waiting > int64(now.good)/2
}

// Counts returns the sums of the observed requests.
func (p *Pair) Counts() (candidate, baseline counts.Counts) { return p.total, p.baseline }

// Successes returns the number of the candidate's requests that had a usual outcome.
func (p *Pair) Successes() uint64 { return uint64(p.outcomesOf(p.total).good) }

// Proven reports whether the candidate has had enough successes, and nothing speaks against it.
func (p *Pair) Proven() bool { return p.Successes() >= minRequests && !p.suspect() && !p.Confirming() }

// Confirming reports whether a regression may still turn out to be more than a hiccup. The comparison
// should not end meanwhile.
func (p *Pair) Confirming() bool { return p.hiccupAt > 0 && p.elapsed < p.hiccupAt+confirmWithin }

// HasLatency reports whether there are enough requests after the warm-up to compare latency.
func (p *Pair) HasLatency() bool {
	return min(p.latency.From(0), p.baseline.Latency.From(0)) >= minRequests
}

// Excess returns the amount by which the candidate has been worse so far, whether or not that is
// significant.
func (p *Pair) Excess() (e Excess) {
	now, usual := p.outcomesOf(p.candidate), p.outcomesOf(p.baseline)
	for m := range Slow {
		e[m] = max(now.all(m).rate()-usual.all(m).rate(), 0)
	}
	// Older nodes also time failures, which are often fast, so a fixed route would appear slower.
	if p.HasLatency() && usual.good >= usual.requests()/2 {
		e[Slow] = max(meanBucket(p.latency)-meanBucket(p.baseline.Latency), 0)
	}
	return e
}

// Judge returns the verdict on all observations so far. pairs is the number of Pairs that can cause the
// same rollback, which raises the threshold. ambient is the excess of traffic that the change cannot
// have affected.
//
// A reason ends with the baseline's request count; the caller appends where those were served.
func (p *Pair) Judge(pairs int, ambient Excess) Result {
	limit := float64(pairs) / falseAlarm
	for m := range Slow {
		if !p.replaced(m, limit, ambient[m]) {
			continue
		}
		if p.worked[m] && !p.Confirming() {
			p.hiccupAt, p.evidence = p.elapsed, newEvidence()
			break
		}
		now, usual := p.outcomesOf(p.candidate).all(m), p.outcomesOf(p.baseline).all(m)
		return worse(m, "%.3g%% of %.0f requests %s, compared with %.3g%% of %.0f",
			100*now.rate(), now.requests, p.symptom(m), 100*usual.rate(), usual.requests)
	}

	expected, missing := p.shortfall()
	switch excess := p.Excess()[Slow]; {
	case ambient[Errors] < 0.5 && p.hangs():
		return worse(Errors, "%d requests got no response, and %.0f succeeded, compared with about %.0f",
			p.total.Waiting, expected-missing, expected)
	case ambient[ClientErrors] != Ignored && p.handshakes >= max(inARow, missing/p.burst()/2) && p.fell(0.5, 3):
		return worse(ClientErrors,
			"about %.0f handshakes failed, and %.0f requests succeeded, compared with about %.0f",
			p.handshakes, expected-missing, expected)
	case exceeds(Slow, excess, ambient[Slow]) && p.staysSlow(limit):
		return worse(Slow, "%d requests were about %.0f times slower than the %d",
			p.latency.From(0), math.Pow(bucketRatio, excess), p.baseline.Latency.From(0))
	case p.Successes() >= minRequests:
		return Result{Verdict: NotWorse}
	}
	return Result{}
}

func worse(m Metric, format string, args ...any) Result {
	return Result{Verdict: Worse, Metric: m, Reason: fmt.Sprintf(format, args...)}
}

func exceeds(m Metric, excess, ambient float64) bool {
	return excess-ambient >= max(relevantExcess[m], ambient)
}

// replaced reports whether the requests of a metric have replaced successes.
func (p *Pair) replaced(m Metric, limit, ambient float64) bool {
	now, usual := p.outcomesOf(p.candidate), p.outcomesOf(p.baseline)
	if p.known[m].total() >= limit && exceeds(m, now.ofKnown(m).rate()-usual.ofKnown(m).rate(), ambient) {
		return true
	}

	// When successes stop at night, the usual failures become a large share.
	background := p.exposure() * usual.bad[m]
	added := now.bad[m] - background
	if p.all[m].total() < limit || !exceeds(m, p.Excess()[m], ambient) ||
		added < max(background, 4*math.Sqrt(background)) {
		return false
	}

	expected, missing := p.shortfall()
	switch {
	case m == ClientErrors:
		// A scanner rarely adds just as many requests as a lull takes away, so that needs less proof.
		balanced := missing >= added/2 && added >= missing/2
		return p.fell(0.5, 3) && added >= missing/p.burst() || balanced && p.fell(0.3, 2)
	case p.exposure() == 0 || usual.good < minRequests: // there is no rate to fall from
		return true
	case p.Partial:
		return now.good < now.bad[m]
	}
	// Few scanners cause errors, so this needs less proof than fell.
	return missing >= min(added/2, 0.9*expected) && (p.Share > 0 || missing*missing >= 4*expected)
}

// exposure returns the candidate's expected requests per request of the baseline, or zero if that is
// unknown.
func (p *Pair) exposure() float64 {
	switch {
	case p.Share > 0:
		return p.Share / (1 - p.Share) * p.seconds / max(p.elapsed.Seconds(), 1e-3)
	case p.Seconds > 0:
		return p.seconds / p.Seconds
	}
	return 0
}

// shortfall returns the number of successes that the baseline predicts, and how many of them are missing.
func (p *Pair) shortfall() (expected, missing float64) {
	expected = p.exposure() * p.outcomesOf(p.baseline).good
	return expected, expected - p.outcomesOf(p.candidate).good
}

func (p *Pair) burst() float64 {
	if p.baseline.ActiveSeconds == 0 {
		return assumedBurst
	}
	return min(max(float64(p.baseline.Successes)/float64(p.baseline.ActiveSeconds), 1), maxBurst)
}

// fell reports whether successes have fallen by a share, and by some standard deviations. A concurrent
// baseline shows the lulls itself.
func (p *Pair) fell(by, deviations float64) bool {
	if p.Partial {
		by = 1
	}
	expected, missing := p.shortfall()
	return expected > 0 && missing >= by*expected && (p.Share > 0 || missing >= deviations*math.Sqrt(p.burst()*expected))
}

// hangs reports whether requests that never finish have replaced successes.
func (p *Pair) hangs() bool {
	_, missing := p.shortfall()
	if p.waitingAt == 0 || float64(p.total.Waiting) < max(inARow, missing/p.burst()/2) {
		return false
	}
	return p.elapsed-p.waitingAt >= min(hangLimit, p.Length*3/4) && p.fell(0.9, 3) ||
		p.elapsed >= partialHangLimit && float64(p.total.Waiting) >= missing/2 && p.fell(0.2, 3)
}

// staysSlow reports whether a slowdown shows in the whole comparison, unlike a load spike after a quick
// start, and still after the warm-up. Having been proven once, it needs less proof then.
func (p *Pair) staysSlow(limit float64) bool {
	return p.slower[0].total() >= limit && p.slower[1].total() >= math.Sqrt(limit) &&
		meanBucket(p.total.Latency)-meanBucket(p.baseline.Latency) >= relevantExcess[Slow]
}

func (p *Pair) symptom(m Metric) string {
	switch c := p.candidate; {
	case m == Errors && c.Unanswered > c.Errors:
		return "got no response"
	case m == Errors && c.NoResponse > c.Errors/2:
		return "failed without a backend response"
	case m == Errors:
		return "failed"
	case c.Silent > c.Rejected:
		return "got no reply"
	case c.Redirects > c.Rejected:
		return "were redirected"
	case c.Rejected > 2*c.ClientErrors:
		return "were rejected"
	}
	return "got a 4xx status"
}

// Outage returns Worse if the candidate has had no success, and several requests in a row have reached
// no backend, have hung, or have failed for paths that succeeded before. It needs no statistics, so it
// works with any traffic. elsewhere counts such failures outside the candidate.
func (p *Pair) Outage(ambient Excess, elsewhere uint64) Result {
	usual := p.outcomesOf(p.baseline)
	failures, since := elsewhere, p.failingAt
	if ambient[Errors] < 0.5 {
		failures += p.total.KnownFailed
	}
	if ambient[ClientErrors] < 0.5 {
		failures += p.total.KnownRejected
	}

	// Long polls wait too, so the baseline must be known to have none.
	quick := p.baseline.Latency.From(0) > 0 && p.baseline.Latency.From(longBucket) == 0
	if quick && ambient[Errors] < 0.5 && p.waitingAt > 0 && p.elapsed-p.waitingAt >= hangLimit {
		failures, since = failures+uint64(p.total.Waiting), p.waitingAt
	}

	// Where such failures are common, more of them are needed.
	known := usual.known[Errors] + usual.known[ClientErrors]
	chance := math.Pow(share{known, known + usual.good}.rate(), float64(failures))
	if p.Successes() > 0 || failures < inARow || chance > falseAlarm || p.elapsed-since < outageLimit {
		return Result{}
	}
	return worse(Errors, "%d requests in a row failed, compared with %.0f of %.0f",
		failures, known, known+usual.good)
}

// meanBucket returns the mean index of the requests' latency buckets, which is linear in the logarithm
// of the geometric mean latency, and so is insensitive to outliers.
func meanBucket(h counts.Histogram) float64 {
	var sum uint64
	for i, n := range h {
		sum += n * uint64(max(i, noiseBucket))
	}
	return float64(sum) / float64(max(h.From(0), 1))
}
