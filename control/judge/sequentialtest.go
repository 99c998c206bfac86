package judge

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
	// maxGain caps the factor by which one observation can multiply the sequential test's capital, so that a few
	// seconds of traffic cannot decide a verdict.
	maxGain = 16
	// maxCapital caps the sequential test's capital to prevent floating-point overflow.
	maxCapital = 1e100
)

func newSequentialTest() sequentialTest { return sequentialTest{reserve: 1} }

// newSingleTest returns a test that needs no further deposit.
func newSingleTest() sequentialTest {
	t := newSequentialTest()
	t.deposit()
	return t
}

// deposit moves half of the sequential test's reserve into its capital, so that capital lost in one wave does
// not delay the verdict in the next wave.
func (w *sequentialTest) deposit() {
	w.reserve /= 2
	for i := range w.capital {
		w.capital[i] += w.reserve / float64(len(stakes))
	}
}

// observe updates the sequential test with an observed share, between 0 and 1. The test's capital grows if share
// exceeds expected and shrinks if share is lower.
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
