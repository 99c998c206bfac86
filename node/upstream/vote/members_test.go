package vote

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func keyOf(text string) (k Key) {
	sum := sha256.Sum256([]byte(text))
	copy(k[:], sum[:])
	return k
}

func nodes(n int) []string {
	names := make([]string, n)
	for i := range names {
		names[i] = fmt.Sprintf("n%d", i)
	}
	return names
}

// Nodes of different versions must agree on the probers, so these values must never change.
func TestRanksAreTheSameInEveryVersion(t *testing.T) {
	m := NewMembers([]string{"edge-1", "edge-2", "edge-3", "edge-4", "edge-5"})
	for text, want := range map[string]string{
		"10.0.0.1:80": "edge-4 edge-3 edge-2 edge-1 edge-5",
		"10.0.0.2:80": "edge-2 edge-3 edge-1 edge-4 edge-5",
		"10.0.0.3:80": "edge-3 edge-2 edge-4 edge-5 edge-1",
	} {
		if got := strings.Join(m.First(keyOf(text), 9), " "); got != want {
			t.Errorf("%s: %s, want %s", text, got, want)
		}
	}
}

func TestProbersAreBalanced(t *testing.T) {
	const keys = 10000
	m := NewMembers(nodes(30))
	duties := map[string]int{}
	for i := range keys {
		for _, name := range m.First(keyOf(fmt.Sprint(i)), Probers) {
			duties[name]++
		}
	}
	for name, n := range duties {
		if fair := keys * Probers / 30; n < fair*9/10 || n > fair*11/10 {
			t.Errorf("%s probes %d of %d, fair were %d", name, n, keys*Probers, fair)
		}
	}
	if len(duties) != 30 {
		t.Errorf("%d of 30 have duties", len(duties))
	}
}

// When a member leaves, each of its checks moves to the next in rank. When it joins, the reverse happens.
func TestOnlyTheChecksOfALeavingMemberMove(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		names := rapid.SliceOfNDistinct(rapid.StringMatching(`[a-z]{1,4}`), 2, 12, rapid.ID).Draw(t, "names")
		removed := rapid.SampledFrom(names).Draw(t, "removed")
		key := keyOf(rapid.String().Draw(t, "key"))
		before := NewMembers(names).First(key, len(names))
		after := NewMembers(slices.DeleteFunc(slices.Clone(names), func(n string) bool { return n == removed })).First(key, len(names))
		if want := slices.DeleteFunc(before, func(n string) bool { return n == removed }); !slices.Equal(after, want) {
			t.Fatalf("without %s the rank is %v, want %v", removed, after, want)
		}
	})
}

func TestRankDoesNotDependOnTheOrderOfNames(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		names := rapid.SliceOfN(rapid.StringMatching(`[a-c]{1,2}`), 0, 12).Draw(t, "names")
		a, b := NewMembers(names), NewMembers(rapid.Permutation(names).Draw(t, "permutation"))
		if !a.Equal(b) {
			t.Fatalf("%v and %v differ", a, b)
		}
		key := keyOf("x")
		for i, name := range a.First(key, len(names)) {
			if rank, isMember := b.Rank(key, name); !isMember || rank != i {
				t.Fatalf("%s has rank %d (%v), not %d", name, rank, isMember, i)
			}
		}
		if _, isMember := a.Rank(key, "other"); isMember {
			t.Fatal("a node that is no member has a rank")
		}
	})
}
