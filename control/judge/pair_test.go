package judge

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
)

// source generates requests with a log-normal latency.
type source struct {
	errors, clientErrors float64
	medianMs, spread     float64
}

func (s source) requests(random *rand.Rand, n int) Counts {
	bounds := []float64{1, 2.5, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10000, 30000, 60000}
	c := Counts{Requests: uint64(n), Durations: make([]uint64, len(bounds)+1)}
	for range n {
		if x := random.Float64(); x < s.errors {
			c.Errors++
		} else if x < s.errors+s.clientErrors {
			c.ClientErrors++
		}
		bucket, _ := slices.BinarySearch(bounds, s.medianMs*math.Exp(s.spread*random.NormFloat64()))
		c.Durations[bucket]++
	}
	return c
}

func TestPairVerdicts(t *testing.T) {
	usual := source{errors: 0.01, medianMs: 20, spread: 1}
	for name, test := range map[string]struct {
		baseline, candidate    source
		past, each, intervals  int
		ambient                Excess
		minPercent, maxPercent float64
	}{
		"harmless":                    {usual, usual, 300, 5, 60, Excess{}, 0, 0},
		"harmless, short past":        {usual, usual, 15, 5, 60, Excess{}, 0, 0.5},
		"harmless, single requests":   {usual, usual, 300, 1, 30, Excess{}, 0, 0},
		"harmless, no past":           {usual, source{0.01, 0.5, 200, 1}, 0, 5, 60, Excess{}, 0, 0},
		"crosses a bucket bound":      {source{medianMs: 9.9}, source{medianMs: 10.1}, 300, 5, 60, Excess{}, 0, 0},
		"slower, below 5 ms":          {source{medianMs: 0.3}, source{medianMs: 4}, 300, 5, 60, Excess{}, 0, 0},
		"fixed, and therefore slower": {source{errors: 1, medianMs: 1}, usual, 300, 5, 60, Excess{}, 0, 0},
		"was already failing":         {source{errors: 1}, source{errors: 1}, 5, 5, 60, Excess{}, 0, 0},
		"general outage":              {usual, source{errors: 1}, 300, 5, 60, Excess{Errors: 0.9}, 0, 0},
		"busy machine":                {usual, source{0.01, 0, 100, 1}, 300, 5, 60, Excess{Slow: 1.6}, 0, 0},
		"brief burst":                 {usual, source{errors: 1}, 300, 100, 2, Excess{}, 0, 0},
		"fails":                       {usual, source{errors: 1}, 300, 1, 5, Excess{}, 100, 100},
		"fails, no past":              {usual, source{errors: 1}, 0, 5, 8, Excess{}, 100, 100},
		"a fifth fails":               {usual, source{0.2, 0, 20, 1}, 300, 5, 60, Excess{}, 99, 100},
		"404":                         {usual, source{clientErrors: 1}, 30, 5, 6, Excess{}, 100, 100},
		"404, ignored":                {usual, source{clientErrors: 1}, 30, 5, 60, Excess{ClientErrors: Ignored}, 0, 0},
		"five times slower":           {usual, source{0.01, 0, 100, 1}, 100, 5, 30, Excess{}, 99, 100},
		"slower, single requests":     {usual, source{0.01, 0, 100, 1}, 300, 1, 30, Excess{}, 85, 100},
	} {
		const runs = 400
		random, worse := rand.New(rand.NewPCG(1, 2)), 0.0
		for range runs {
			p := NewPair()
			p.Observe(Counts{}, test.baseline.requests(random, test.past))
			for range test.intervals {
				p.Observe(test.candidate.requests(random, test.each), Counts{})
				if p.Judge(1, test.ambient).Verdict == Worse {
					worse++
					break
				}
			}
		}
		if got := 100 * worse / runs; got < test.minPercent || got > test.maxPercent {
			t.Errorf("%s: worse in %g%% of the runs, want %g to %g", name, got, test.minPercent, test.maxPercent)
		}
	}
}

func TestPairIgnoresAnOutageOfBothSets(t *testing.T) {
	p := NewPair()
	p.Observe(Counts{}, Counts{Requests: 10000})
	for range 30 {
		p.Observe(Counts{Requests: 2, Errors: 2}, Counts{Requests: 20, Errors: 20})
	}
	if got := p.Judge(1, Excess{}); got.Verdict != NotWorse {
		t.Errorf("got %+v, want NotWorse", got)
	}
}
