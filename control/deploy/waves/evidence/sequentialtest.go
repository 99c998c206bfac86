package evidence

import "math"

// sequentialTest tests whether a share is larger than expected, and may be looked at after every observation. It bets on the next observation: if
// the share is as expected or smaller, no strategy gains on average, and the capital reaches n times the deposits with a probability of
// at most 1/n, ever (Ville's inequality). This needs no assumption about the distribution or about requests of one observation, which
// may fail together. References: Shafer, "Testing by betting"; Waudby-Smith and Ramdas, "Estimating means of bounded random variables
// by betting".
type sequentialTest struct {
	capital [len(stakes)]float64
	reserve float64 // not bet yet
}

// stakes are the parts of the capital that are bet. Large ones detect large differences fast, small ones detect small differences.
var stakes = [...]float64{0.1, 0.4, 0.9}

const (
	// maxGain bounds what one observation can gain, so that no verdict depends on a few seconds.
	maxGain = 16
	// maxCapital prevents an overflow.
	maxCapital = 1e100
)

func newSequentialTest() sequentialTest { return sequentialTest{reserve: 1} }

// deposit bets half of the reserve from now on. Capital that was lost in one wave does not delay the verdict in the next one.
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

// potential returns the logarithm of what the boldest bet would gain from such an observation.
func potential(share, expected float64) float64 {
	return math.Log(max(gain(stakes[len(stakes)-1], share, expected), 1))
}
