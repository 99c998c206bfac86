package evidence

import "math"

// sequentialTest is an anytime-valid test of whether a share exceeds its expected value. It bets on each
// observation: under the null hypothesis no strategy gains on average, so the probability that the capital
// ever reaches n times the deposits is at most 1/n (Ville's inequality). The test makes no assumption about
// the distribution, and requests within an observation may be correlated. See Shafer, "Testing by betting",
// and Waudby-Smith and Ramdas, "Estimating means of bounded random variables by betting".
type sequentialTest struct {
	capital [len(stakes)]float64
	reserve float64 // not yet deposited
}

// stakes are the fractions of the capital to bet. Large stakes detect large differences quickly; small stakes
// detect small ones.
var stakes = [...]float64{0.1, 0.4, 0.9}

const (
	// maxGain caps the gain from one observation, so that a few seconds of traffic cannot decide a verdict.
	maxGain = 16
	// maxCapital prevents an overflow.
	maxCapital = 1e100
)

func newSequentialTest() sequentialTest { return sequentialTest{reserve: 1} }

// deposit adds half of the reserve to the capital, so that losses in one wave do not delay the verdict in the
// next.
func (w *sequentialTest) deposit() {
	w.reserve /= 2
	for i := range w.capital {
		w.capital[i] += w.reserve / float64(len(stakes))
	}
}

// observe bets that the observed share, between 0 and 1, is larger than expected.
func (w *sequentialTest) observe(share, expected float64) {
	for i, stake := range stakes {
		w.capital[i] = min(w.capital[i]*gain(stake, share, expected), maxCapital)
	}
}

func gain(stake, share, expected float64) float64 {
	return min(1+stake*(share/expected-1), maxGain)
}

func (w *sequentialTest) total() float64 {
	sum := w.reserve
	for _, c := range w.capital {
		sum += c
	}
	return sum
}

// potential returns the log gain that the largest stake would make on an observation with the given share.
func potential(share, expected float64) float64 {
	return math.Log(max(gain(stakes[len(stakes)-1], share, expected), 1))
}
