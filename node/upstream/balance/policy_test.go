package balance

import (
	"math/rand/v2"
	"testing"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestEveryPolicyIsDeclared(t *testing.T) {
	for number, name := range resourcev1.BalancingPolicy_name {
		p, err := PolicyOf(resourcev1.BalancingPolicy(number))
		if err != nil {
			t.Errorf("%s is not declared in policies: %v", name, err)
			continue
		}
		if (p.New == nil) == (p.NewTable == nil) {
			t.Errorf("%s: exactly one of New and NewTable must be set", name)
		}
	}
	if len(policies) != len(resourcev1.BalancingPolicy_name) {
		t.Errorf("%d policies are declared, the enum has %d", len(policies), len(resourcev1.BalancingPolicy_name))
	}
}

func TestUnknownPolicyIsAnError(t *testing.T) {
	if _, err := PolicyOf(99); err == nil {
		t.Error("no error for policy 99")
	}
}

type idle struct{}

func (idle) InFlight(int) int { return 0 }
func (idle) Cost(int) float64 { return 0 }

func TestEverySelectorFollowsWeightsAndHandlesFewCandidates(t *testing.T) {
	for policy, p := range policies {
		if p.New == nil {
			continue
		}
		s := p.New(Candidates{Load: idle{}, Random: rand.Uint64}, nil)
		if got := s.Next(); got != -1 {
			t.Errorf("%s: %d without candidates, want -1", policy, got)
		}
		s = p.New(Candidates{Weights: []uint32{5}, Load: idle{}, Random: rand.Uint64}, s)
		if got := s.Next(); got != 0 {
			t.Errorf("%s: %d of one candidate", policy, got)
		}
		random := rand.New(rand.NewPCG(1, 2))
		weights, counts := []uint32{3, 1}, make([]int, 2)
		s = p.New(Candidates{Weights: weights, Load: idle{}, Random: random.Uint64}, s)
		for range 10_000 {
			counts[s.Next()]++
		}
		if !p.MeasuresLatency { // without measurements, all candidates are tied
			near(t, policy.String(), counts, weights)
		}
	}
}
