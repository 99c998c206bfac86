package balance

// random selects backends at random, in proportion to their weights.
type random struct {
	shares *Weighted
	random func() uint64
}

func newRandom(c Candidates, _ Selector) Selector {
	return &random{shares: NewWeighted(c.Weights), random: c.Random}
}

func (s *random) Next() int { return s.shares.Pick(s.random()) }

// leastRequest picks two candidates by weight and compares their in-flight requests. Two random choices do
// nearly as well as a full scan (Mitzenmacher, 2001). They also avoid herding: each node sees only its own
// requests, so all would pick the same least-loaded backend.
type leastRequest struct {
	Candidates
	shares *Weighted
}

func newLeastRequest(c Candidates, _ Selector) Selector {
	return &leastRequest{c, NewWeighted(c.Weights)}
}

// Next returns the first candidate, unless the second would have a lower weighted load even after taking this
// request. Comparing only current load would favor low weights: with weights of 1 and 1000, the lighter backend
// should be idle most of the time.
func (s *leastRequest) Next() int {
	i, j := s.shares.Two(s.Random(), s.Random())
	if i == j || lessLoaded(float64(s.Load.InFlight(i)), s.Weights[i], float64(s.Load.InFlight(j)+1), s.Weights[j]) {
		return i
	}
	return j
}

// leastLatency selects two candidates by weight and compares their expected response times (p2c_ewma: power
// of two choices, with an exponentially weighted moving average).
type leastLatency struct {
	Candidates
	shares *Weighted
}

func newLeastLatency(c Candidates, _ Selector) Selector {
	return &leastLatency{c, NewWeighted(c.Weights)}
}

func (s *leastLatency) Next() int {
	i, j := s.shares.Two(s.Random(), s.Random())
	if i == j {
		return i
	}
	better := s.Load.Cost(j) < s.Load.Cost(i)
	if s.Weights[i] != s.Weights[j] {
		better = s.preferSecond(i, j)
	}
	if better {
		return j
	}
	return i
}

// preferSecond reports whether candidate j is preferable to candidate i when their weights differ. Candidate j
// wins if its weighted waiting time, including this request, is lower, or if it is more than twice as fast and
// its weighted load is no higher. Simply dividing latency by weight would send all sequential requests to the
// backend with the highest weight.
func (s *leastLatency) preferSecond(i, j int) bool {
	loadI, loadJ := float64(s.Load.InFlight(i)), float64(s.Load.InFlight(j)+1)
	latencyI, latencyJ := s.Load.Cost(i)/(loadI+1), s.Load.Cost(j)/loadJ
	return lessLoaded(latencyJ*loadJ, s.Weights[j], latencyI*loadI, s.Weights[i]) ||
		2*latencyJ < latencyI && !lessLoaded(loadI+1, s.Weights[i], loadJ, s.Weights[j])
}

// lessLoaded reports whether a/weightA < b/weightB.
func lessLoaded(a float64, weightA uint32, b float64, weightB uint32) bool {
	return a*float64(weightB) < b*float64(weightA)
}
