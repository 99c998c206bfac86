package balance

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"
)

// near checks counts against weights, within five standard deviations.
func near(t *testing.T, what string, counts []int, weights []uint32) {
	t.Helper()
	var total, sum float64
	for i, c := range counts {
		total += float64(c)
		sum += float64(weights[i])
	}
	for i, c := range counts {
		p := float64(weights[i]) / sum
		if off := math.Abs(float64(c) - total*p); off > 5*math.Sqrt(total*p*(1-p))+1e-9 {
			t.Errorf("%s: index %d was selected %d times of %.0f, its share is %.0f", what, i, c, total, total*p)
		}
	}
}

func TestRandomSelectionFollowsWeights(t *testing.T) {
	for _, weights := range [][]uint32{{1}, {0, 5, 0}, {1, 1, 1}, {3, 1}, {1000, 1, 1}, {0, 1, 2, 3, 4, 5, 6, 7}, {1000, 999, 1, 500}} {
		random := rand.New(rand.NewPCG(1, 2))
		w, counts := NewWeighted(weights), make([]int, len(weights))
		for range 200_000 {
			counts[w.Pick(random.Uint64())]++
		}
		near(t, fmt.Sprint(weights), counts, weights)
	}
}

func TestWeightedWithoutWeightsReturnsMinusOne(t *testing.T) {
	for _, weights := range [][]uint32{nil, {0}, {0, 0}} {
		if got := NewWeighted(weights).Pick(7); got != -1 {
			t.Errorf("weights %v: %d, want -1", weights, got)
		}
	}
}

func TestTwoReturnsDifferentIndicesAndTheFirstByWeight(t *testing.T) {
	weights := []uint32{4, 1, 3, 2}
	random := rand.New(rand.NewPCG(3, 4))
	w, counts := NewWeighted(weights), make([]int, len(weights))
	for range 200_000 {
		first, second := w.Two(random.Uint64(), random.Uint64())
		if first == second {
			t.Fatalf("Two returned %d twice", first)
		}
		counts[first]++
	}
	near(t, "the first", counts, weights)
	if first, second := NewWeighted([]uint32{0, 7}).Two(1, 2); first != 1 || second != 1 {
		t.Errorf("with a single index: %d and %d", first, second)
	}
}

func TestLoadIsComparedByWeight(t *testing.T) {
	for _, c := range []struct {
		a       float64
		weightA uint32
		b       float64
		weightB uint32
		want    bool
	}{
		{0, 1, 0, 1, false}, {1, 1, 2, 1, true}, {2, 1, 1, 1, false}, {3, 4, 1, 1, true}, {4, 4, 1, 1, false}, {5, 4, 1, 1, false},
	} {
		if got := lessLoaded(c.a, c.weightA, c.b, c.weightB); got != c.want {
			t.Errorf("load %v of weight %d is less than %v of weight %d: %v", c.a, c.weightA, c.b, c.weightB, got)
		}
	}
}

func BenchmarkTwo(b *testing.B) {
	weights := make([]uint32, 100)
	for i := range weights {
		weights[i] = uint32(i + 1)
	}
	w := NewWeighted(weights)
	for b.Loop() {
		w.Two(rand.Uint64(), rand.Uint64())
	}
}
