package judge

import (
	"github.com/pyserve/pyserve/control/counts"
)

// tally holds a route's counts over a period. Tallies also hold estimates, so the values may be fractional.
type tally struct {
	requests   float64
	bad        [measures]float64
	noResponse float64 // subset of bad[Errors]
}

func (t *tally) add(more tally) {
	t.requests += more.requests
	t.noResponse += more.noResponse
	for m, n := range more.bad {
		t.bad[m] += n
	}
}

// addScaled multiplies the counts in more by the given factor and adds them to t.
func (t *tally) addScaled(more *tally, by float64) {
	t.requests += by * more.requests
	t.noResponse += by * more.noResponse
	for m, n := range more.bad {
		t.bad[m] += by * n
	}
}

// rate returns the fraction of requests that count against metric m, or 0 if there are no requests.
func (t *tally) rate(m Metric) float64 {
	if t.requests == 0 {
		return 0
	}
	return min(t.bad[m]/t.requests, 1)
}

func (t *tally) good(m Metric) float64 { return max(t.requests-t.bad[m], 0) }

// served returns the number of requests without a client or server error, regardless of latency.
func (t *tally) served() float64 { return max(t.requests-t.bad[Errors]-t.bad[ClientErrors], 0) }

func (t *tally) share(m Metric) Share {
	return Share{Bad: uint64(min(t.bad[m], t.requests) + 0.5), Requests: uint64(t.requests + 0.5)}
}

// tallyOf converts c to a tally, counting latency buckets at index slow and above as Slow.
func tallyOf(c Counts, slow int) tally {
	t := tally{requests: float64(c.Requests), noResponse: float64(c.NoResponse)}
	t.bad = [measures]float64{
		Errors: float64(c.Errors), ClientErrors: float64(c.ClientErrors), Slow: float64(c.Durations.From(slow)),
	}
	return t
}

const rareShare = 0.1

// slowBucket returns the index of the first latency bucket that counts as slow. It chooses the threshold at
// which a threefold slowdown, which shifts requests by about one bucket, would increase the fraction of slow
// requests most. Fractions below rareShare are treated as rareShare, since a node may receive too few requests
// to measure them.
func slowBucket(h counts.Histogram) int {
	all, best, most := float64(h.From(0)), len(h), 1.0
	for i := len(h); i > 0; i-- {
		longer := float64(h.From(i)) / all
		if change := (longer + float64(h[i-1])/all) / max(longer, rareShare); change > most {
			best, most = i, change
		}
	}
	return best
}
