package judge

import (
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/control/counts"
)

// visitors describes the requests of a simulated route. Shares replace successes.
type visitors struct {
	rate                            float64 // pages per second
	assets                          int     // further requests per page
	fail, reject, redirect          float64 // shares
	hang, silent, handshake, cached float64
	scans, flakes                   float64 // additional 404 and 500 responses per second
	slower                          float64 // the factor of the median latency, minus 1
	unique                          bool    // no path is requested twice
}

var bounds = []float64{1, 2.5, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10000, 30000, 60000}

const tick = time.Second / 2

// arrivals draws the number of events in a tick.
func arrivals(random *rand.Rand, rate float64) (n int) {
	for at := random.ExpFloat64(); at < rate*tick.Seconds(); at += random.ExpFloat64() {
		n++
	}
	return n
}

func (v visitors) interval(random *rand.Rand) Interval {
	i := Interval{Length: tick}
	c := &i.Candidate
	c.Latency = make(counts.Histogram, len(bounds)+1)
	for range arrivals(random, v.rate) * (1 + v.assets) {
		x := random.Float64()
		is := func(share float64) bool { x -= share; return x < 0 }
		switch {
		case is(v.fail):
			c.Errors++
		case is(v.reject):
			c.Rejected++
		case is(v.redirect):
			c.Redirects++
		case is(v.hang):
			c.Waiting++
		case is(v.handshake):
			i.Handshakes++
		case is(v.silent):
			c.Successes, c.Silent = c.Successes+1, c.Silent+1
		case is(v.cached):
			c.Successes++
		default:
			bucket, _ := slices.BinarySearch(bounds, 20*(1+v.slower)*math.Exp(0.8*random.NormFloat64()))
			c.Successes++
			c.Latency[bucket]++
		}
	}

	if !v.unique {
		c.KnownFailed, c.KnownRejected = c.Errors, c.Rejected+c.Redirects
	}
	c.Rejected += uint64(arrivals(random, v.scans))
	c.Errors += uint64(arrivals(random, v.flakes))
	c.ClientErrors, c.Requests = c.Rejected, c.Successes+c.Redirects+c.Rejected+c.Errors
	return i
}

// watch simulates five minutes before a change, and up to some seconds after it.
func watch(random *rand.Rand, before visitors, after func(second float64) visitors, seconds float64) (Result, float64) {
	o := Options{Seconds: 300, Length: 30 * time.Second}
	for range 300 {
		second := before.interval(random).Candidate
		second.Add(before.interval(random).Candidate)
		second.ActiveSeconds = min(second.Successes, 1)
		o.Past.Add(second)
	}

	p := NewPair(o)
	for at := 0.0; at < seconds || p.Confirming(); at += tick.Seconds() {
		p.Observe(after(at).interval(random))
		result := p.Outage(Excess{}, 0)
		if result.Verdict != Worse && (at < 30 || p.Confirming()) {
			result = p.Judge(1, Excess{})
		}
		if result.Verdict == Worse {
			return result, at
		}
	}
	return Result{}, seconds
}

func always(v visitors) func(float64) visitors { return func(float64) visitors { return v } }

// during returns visitors that differ from usual between two times.
func during(from, to float64, v, usual visitors) func(float64) visitors {
	return func(second float64) visitors {
		if from <= second && second < to {
			return v
		}
		return usual
	}
}

var (
	busy  = visitors{rate: 8, fail: 0.005, scans: 0.4, flakes: 0.04}
	quiet = visitors{rate: 1.0 / 15, scans: 0.005}
	pages = visitors{rate: 1.0 / 15, assets: 30}
)

func TestPairFindsHarm(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		before visitors
		after  func(float64) visitors
		within float64 // seconds
		reason string
	}{
		"500":                     {busy, always(visitors{rate: 8, fail: 1}), 4, "failed"},
		"404":                     {busy, always(visitors{rate: 8, reject: 1}), 4, ""},
		"404, unique paths":       {busy, always(visitors{rate: 8, reject: 1, unique: true}), 12, "4xx"},
		"a third fails":           {busy, always(visitors{rate: 8, fail: 0.33}), 15, "failed"},
		"half fail, unique paths": {busy, always(visitors{rate: 8, fail: 0.5, unique: true}), 15, "failed"},
		"500 beside a scanner":    {busy, always(visitors{rate: 8, fail: 0.5, scans: 200}), 10, "failed"},
		"begins to fail":          {busy, during(10, 99, visitors{rate: 8, fail: 1}, busy), 25, "failed"},
		"redirect loop":           {busy, always(visitors{rate: 50, redirect: 1, unique: true}), 12, "redirected"},
		"assets are missing":      {visitors{rate: 8, assets: 2}, always(visitors{rate: 8, assets: 2, reject: 0.66, unique: true}), 20, "4xx"},
		"hangs":                   {busy, always(visitors{rate: 8, hang: 1}), 12, ""},
		"half hang":               {busy, always(visitors{rate: 30, hang: 0.9}), 30, "no response"},
		"handshakes fail":         {busy, always(visitors{rate: 8, handshake: 1}), 12, "handshakes"},
		"TCP without a reply":     {busy, always(visitors{rate: 8, silent: 1}), 12, "no reply"},
		"five times slower":       {busy, always(visitors{rate: 8, slower: 4}), 25, "slower"},
		"quiet, 500":              {quiet, always(visitors{rate: 1.0 / 15, fail: 1}), 150, "in a row"},
		"quiet, redirect loop":    {quiet, always(visitors{rate: 1.0 / 15, redirect: 1}), 150, "in a row"},
		"quiet, hangs":            {quiet, always(visitors{rate: 1.0 / 15, hang: 1}), 150, "in a row"},
		"a shortener fails": {
			visitors{rate: 8, redirect: 1, unique: true}, always(visitors{rate: 8, fail: 1, unique: true}), 5, "failed",
		},
	} {
		const runs = 100
		random, found := rand.New(rand.NewPCG(1, 2)), 0
		for range runs {
			r, at := watch(random, test.before, test.after, test.within)
			if r.Verdict == Worse && at <= test.within && strings.Contains(r.Reason, test.reason) {
				found++
			}
		}
		if found < runs*95/100 {
			t.Errorf("%s: found in %d of %d runs within %g s, want 95%%", name, found, runs, test.within)
		}
	}
}

func TestPairAcceptsHarmlessChanges(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		before visitors
		after  func(float64) visitors
	}{
		"the same":              {busy, always(busy)},
		"quiet":                 {quiet, always(quiet)},
		"scanner":               {busy, always(visitors{rate: 8, scans: 100})},
		"scanner with errors":   {busy, always(visitors{rate: 8, flakes: 50})},
		"scanner between pages": {pages, always(visitors{rate: 1.0 / 15, assets: 30, scans: 10})},
		"scanner, quiet":        {quiet, always(visitors{rate: 1.0 / 15, scans: 10})},
		"scanner, small site":   {visitors{rate: 1, assets: 5}, always(visitors{rate: 1, assets: 5, scans: 3})},
		"night":                 {busy, always(visitors{scans: 0.4})},
		"hiccup":                {busy, during(8, 11, visitors{rate: 8, fail: 1}, busy)},
		"cold start":            {busy, during(0, 13, visitors{rate: 8, slower: 30}, busy)},
		"load spike":            {busy, during(16, 21, visitors{rate: 8, slower: 9}, busy)},
		"cold cache":            {visitors{rate: 50, cached: 0.95}, always(visitors{rate: 50})},
		"was already failing":   {visitors{rate: 8, fail: 1}, always(visitors{rate: 8, fail: 1})},
		"fixes a redirect loop": {visitors{rate: 50, redirect: 1}, always(busy)},
		"one-way TCP":           {visitors{rate: 8, silent: 1}, always(visitors{rate: 8, silent: 1})},
		"logins redirect":       {visitors{rate: 8, redirect: 0.3}, always(visitors{rate: 8, redirect: 0.3})},
	} {
		const runs = 100
		random, undone, reason := rand.New(rand.NewPCG(1, 2)), 0, ""
		for range runs {
			if r, _ := watch(random, test.before, test.after, 120); r.Verdict == Worse {
				undone, reason = undone+1, r.Reason
			}
		}
		if undone > 1 {
			t.Errorf("%s: worse in %d of %d runs (%s), want at most 1", name, undone, runs, reason)
		}
	}
}

func TestRedirectsProveNothingWithoutABaseline(t *testing.T) {
	p := NewPair(Options{})
	p.Observe(Interval{Length: tick, Candidate: counts.Counts{Requests: 99, Redirects: 99}})
	if got := p.Judge(1, Excess{}); got.Verdict != Inconclusive {
		t.Errorf("got %v, want Inconclusive", got.Verdict)
	}
}

func TestPairWithAConcurrentBaseline(t *testing.T) {
	for name, test := range map[string]struct {
		added, old visitors
		want       Verdict
	}{
		"good":                      {visitors{rate: 1, scans: 1}, visitors{rate: 9, scans: 9}, NotWorse},
		"404":                       {visitors{rate: 1, reject: 1}, visitors{rate: 9}, Worse},
		"redirect loop":             {visitors{rate: 5, redirect: 1}, visitors{rate: 9}, Worse},
		"500":                       {visitors{rate: 1, fail: 1}, visitors{rate: 9}, Worse},
		"both fail":                 {visitors{rate: 1, fail: 1}, visitors{rate: 9, fail: 1}, Inconclusive},
		"sticky clients, a scanner": {visitors{scans: 1}, visitors{rate: 9, scans: 9}, Inconclusive},
		"hashed scanner":            {visitors{rate: 1, scans: 20}, visitors{rate: 9}, NotWorse},
	} {
		random, p := rand.New(rand.NewPCG(1, 2)), NewPair(Options{Share: 0.1, Length: 30 * time.Second})
		test.added.unique, test.old.unique = true, true // attempts have no paths
		var got Result
		for i := 0; i < 60 && got.Verdict != Worse; i++ {
			interval := test.added.interval(random)
			interval.Baseline = test.old.interval(random).Candidate
			p.Observe(interval)
			got = p.Judge(1, Excess{})
		}
		if got.Verdict != test.want {
			t.Errorf("%s: got %v (%s), want %v", name, got.Verdict, got.Reason, test.want)
		}
	}
}
