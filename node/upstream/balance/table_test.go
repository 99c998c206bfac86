package balance

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// kinds lists the two table types. uneven is the maximum relative error in a member's share, for up to 100
// equal members.
var kinds = []struct {
	name   string
	make   func([]Member) *Table
	uneven float64
	// moved is the fraction of hashes that may move between the remaining members when one of ten leaves.
	moved float64
}{
	{"maglev", NewMaglev, 0.03, 0.03},
	{"ring", NewRing, 0.30, 0},
}

func membersOf(weights ...uint32) []Member {
	members := make([]Member, len(weights))
	for i, w := range weights {
		members[i] = Member{Key: Hash(fmt.Appendf(nil, "10.0.%d.%d:8000", i/250, i%250)), Weight: w}
	}
	return members
}

func equalMembers(n int) []Member {
	weights := make([]uint32, n)
	for i := range weights {
		weights[i] = 1
	}
	return membersOf(weights...)
}

// hashes returns the hashes of n client addresses.
func hashes(n int) []uint64 {
	all := make([]uint64, n)
	var address [16]byte
	for i := range all {
		binary.BigEndian.PutUint32(address[12:], uint32(i))
		all[i] = Hash(address[:])
	}
	return all
}

func TestEachMemberHasItsShare(t *testing.T) {
	for _, kind := range kinds {
		for _, weights := range [][]uint32{{1}, {1, 1, 1}, {3, 1}, {5, 0, 5}, {10, 20, 30, 40}, slices.Repeat([]uint32{1}, 100)} {
			table, counts := kind.make(membersOf(weights...)), make([]int, len(weights))
			all := hashes(200_000)
			for _, h := range all {
				counts[table.At(h)]++
			}
			var sum float64
			for _, w := range weights {
				sum += float64(w)
			}
			worst := 0.0
			for i, w := range weights {
				share := float64(len(all)) * float64(w) / sum
				if w == 0 {
					if counts[i] != 0 {
						t.Errorf("%s %v: a member of weight 0 has %d hashes", kind.name, weights, counts[i])
					}
					continue
				}
				worst = max(worst, float64(counts[i])/share-1, 1-float64(counts[i])/share)
			}
			t.Logf("%s, %d members: the worst share is %.1f %% off", kind.name, len(weights), 100*worst)
			if worst > kind.uneven+0.07 { // plus random variation: a share of 1 in 100 is only 2,000 hashes
				t.Errorf("%s %v: shares %v, one is %.1f %% off", kind.name, weights, counts, 100*worst)
			}
		}
	}
}

func TestEveryMemberWithAWeightHasASlot(t *testing.T) {
	for _, kind := range kinds {
		table := kind.make(membersOf(1000, 1000, 1, 1000))
		if !slices.Contains(table.slots, 2) {
			t.Errorf("%s: weight 1 beside 1000 has no slot", kind.name)
		}
	}
}

func TestTableOfOneMemberHasOneSlot(t *testing.T) {
	for _, kind := range kinds {
		table := kind.make(membersOf(0, 7))
		if got := table.At(1 << 63); got != 1 || len(table.slots)+len(table.ends) != 1 {
			t.Errorf("%s: member %d, %d slots", kind.name, got, len(table.slots))
		}
	}
}

func TestTableWithoutMembersReturnsMinusOne(t *testing.T) {
	for _, kind := range kinds {
		for _, members := range [][]Member{nil, membersOf(0, 0)} {
			if got := kind.make(members).At(42); got != -1 {
				t.Errorf("%s: %d", kind.name, got)
			}
		}
	}
}

func TestOrderOfMembersDoesNotMatter(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		members := membersOf(rapid.SliceOfN(rapid.Uint32Range(0, 20), 1, 30).Draw(t, "weights")...)
		shuffled := rapid.Permutation(members).Draw(t, "shuffled")
		for _, kind := range kinds {
			one, other := kind.make(members), kind.make(shuffled)
			for _, h := range hashes(200) {
				i, j := one.At(h), other.At(h)
				if i != j && (i < 0 || j < 0 || members[i].Key != shuffled[j].Key) {
					t.Fatalf("%s: one hash belongs to members %d and %d", kind.name, i, j)
				}
			}
		}
	})
}

// TestFewHashesMove logs the number of hashes that move when membership changes.
func TestFewHashesMove(t *testing.T) {
	all := hashes(100_000)
	for _, kind := range kinds {
		for _, n := range []int{3, 10, 50, 100} {
			before := kind.make(equalMembers(n))
			gone := slices.Clone(equalMembers(n))
			gone[n/2].Weight = 0
			ended := moved(all, before, kind.make(gone), func(i int) bool { return i == n/2 })
			came := moved(all, before, kind.make(equalMembers(n+1)), func(i int) bool { return false })
			t.Logf("%-6s %3d members: one leaves: %.2f %% of the others' hashes move; "+
				"one joins: %.2f %% of all hashes move, at least %.2f %% must",
				kind.name, n, 100*ended, 100*came, 100/float64(n+1))
			if ended > kind.moved {
				t.Errorf("%s: %.2f %% moved between the remaining members", kind.name, 100*ended)
			}
			if most := 1.6/float64(n+1) + kind.moved; came > most {
				t.Errorf("%s: %.2f %% moved when a member joined, want at most %.2f %%", kind.name, 100*came, 100*most)
			}
		}
	}
}

// moved returns the fraction of hashes that moved to another member, ignoring members for which has returns
// true.
func moved(all []uint64, before, after *Table, has func(int) bool) float64 {
	n, of := 0, 0
	for _, h := range all {
		i := before.At(h)
		if has(i) {
			continue
		}
		of++
		if after.At(h) != i {
			n++
		}
	}
	return float64(n) / float64(of)
}

func TestHashesOfAFailedMemberAreSpreadOverAllOthers(t *testing.T) {
	for _, kind := range kinds {
		table, counts := kind.make(equalMembers(5)), make([]int, 5)
		for _, h := range hashes(50_000) {
			if table.At(h) != 2 {
				continue
			}
			for n := 1; ; n++ {
				if i := table.At(Rehash(h, n)); i != 2 {
					counts[i]++
					break
				}
			}
		}
		for i, c := range counts {
			if i != 2 && (c < 1500 || c > 3500) {
				t.Errorf("%s: the hashes of member 2 went to %v", kind.name, counts)
			}
		}
	}
}

// Nodes of different versions must select the same backends during an upgrade.
func TestHashesAreStableAcrossVersions(t *testing.T) {
	for text, want := range map[string]uint64{"": 0xf52a15e9a9b5e89b, "10.0.0.1:8000": 0x9201c0cea293f846} {
		if got := Hash([]byte(text)); got != want {
			t.Errorf("the hash of %q is %#x, want %#x", text, got, want)
		}
	}
	at := map[string][]int{}
	for _, kind := range kinds {
		table := kind.make(membersOf(1, 2, 3))
		for _, h := range hashes(12) {
			at[kind.name] = append(at[kind.name], table.At(h))
		}
	}
	if !slices.Equal(at["maglev"], []int{2, 0, 2, 2, 1, 1, 2, 0, 2, 0, 2, 0}) ||
		!slices.Equal(at["ring"], []int{2, 1, 2, 2, 2, 0, 2, 0, 2, 1, 2, 1}) {
		t.Errorf("members %v", at)
	}
}

func FuzzTables(f *testing.F) {
	f.Add([]byte{1, 2, 3}, uint64(7))
	f.Add([]byte{0, 0, 255, 1}, uint64(1)<<63)
	f.Fuzz(func(t *testing.T, raw []byte, h uint64) {
		weights, some := make([]uint32, min(len(raw), 200)), false
		for i := range weights {
			weights[i] = uint32(raw[i])
			some = some || raw[i] > 0
		}
		for _, kind := range kinds {
			i := kind.make(membersOf(weights...)).At(h)
			if some != (i >= 0) || i >= 0 && weights[i] == 0 {
				t.Fatalf("%s %v: hash %#x belongs to member %d", kind.name, weights, h, i)
			}
		}
	})
}

func BenchmarkTableAt(b *testing.B) {
	for _, kind := range kinds {
		table := kind.make(equalMembers(100))
		b.Run(kind.name, func(b *testing.B) {
			for b.Loop() {
				table.At(rand.Uint64())
			}
		})
	}
}

func BenchmarkNewTable(b *testing.B) {
	for _, kind := range kinds {
		b.Run(kind.name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				kind.make(equalMembers(100))
			}
		})
	}
}
