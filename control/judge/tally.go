package judge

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

// Since returns the increase from was to c. If the counters were reset because the route was removed and
// re-added, Since returns c.
func (c Counts) Since(was Counts) Counts {
	if c.Requests < was.Requests {
		return c
	}
	d := Counts{
		Requests: c.Requests - was.Requests, Errors: difference(c.Errors, was.Errors),
		ClientErrors: difference(c.ClientErrors, was.ClientErrors),
		NoResponse:   difference(c.NoResponse, was.NoResponse),
		Durations:    make([]uint64, len(c.Durations)),
	}
	for i, n := range c.Durations {
		if i < len(was.Durations) {
			n = difference(n, was.Durations[i])
		}
		d.Durations[i] = n
	}
	return d
}

// Good returns the number of requests without a client or server error. Only good requests reflect the
// traffic distribution, since a single client can cause thousands of errors on one node.
func (c Counts) Good() uint64 { return difference(c.Requests, c.ClientErrors+c.Errors) }

// difference returns now - was, or zero if the counter has decreased.
func difference(now, was uint64) uint64 {
	if now < was {
		return 0
	}
	return now - was
}

// Add adds more to c.
func (c *Counts) Add(more Counts) {
	c.Requests += more.Requests
	c.Errors += more.Errors
	c.NoResponse += more.NoResponse
	c.ClientErrors += more.ClientErrors
	if len(c.Durations) < len(more.Durations) {
		c.Durations = append(c.Durations, make([]uint64, len(more.Durations)-len(c.Durations))...)
	}
	for i, n := range more.Durations {
		c.Durations[i] += n
	}
}

// tally converts c to a tally, counting latency buckets at index slow and above as Slow.
func (c Counts) tally(slow int) tally {
	t := tally{requests: float64(c.Requests), noResponse: float64(c.NoResponse)}
	t.bad[Errors], t.bad[ClientErrors] = float64(c.Errors), float64(c.ClientErrors)
	for i := slow; i < len(c.Durations); i++ {
		t.bad[Slow] += float64(c.Durations[i])
	}
	return t
}

const rareShare = 0.1

// slowBucket returns the index of the first latency bucket that counts as slow. It chooses the threshold at
// which a threefold slowdown, which shifts requests by about one bucket, would increase the fraction of slow
// requests most. Fractions below rareShare are treated as rareShare, since a node may receive too few requests
// to measure them.
func (c Counts) slowBucket() int {
	var all uint64
	for _, n := range c.Durations {
		all += n
	}
	best, most := len(c.Durations), 1.0
	longer := 0.0
	for i := len(c.Durations) - 1; i > 0; i-- {
		longer += float64(c.Durations[i]) / float64(all)
		if change := (longer + float64(c.Durations[i-1])/float64(all)) / max(longer, rareShare); change > most {
			best, most = i, change
		}
	}
	return best
}
