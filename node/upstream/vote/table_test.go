package vote

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// anyVote draws from a few keys, origins and sequences, so that votes collide.
func anyVote(t *rapid.T) Vote {
	return Vote{
		Key:      keyOf(fmt.Sprint(rapid.IntRange(0, 2).Draw(t, "key"))),
		Origin:   fmt.Sprint("n", rapid.IntRange(0, 4).Draw(t, "origin")),
		Sequence: uint64(rapid.IntRange(0, 3).Draw(t, "sequence")),
		State:    State(rapid.IntRange(1, 3).Draw(t, "state")),
		Reason:   rapid.SampledFrom([]string{"", "refused", "status 500"}).Draw(t, "reason"),
		Since:    epoch.Add(time.Duration(rapid.IntRange(0, 2).Draw(t, "since")) * time.Second),
		Repeat:   time.Duration(rapid.IntRange(1, 2).Draw(t, "interval")) * time.Second,
		CastAt:   epoch.Add(-time.Duration(rapid.IntRange(0, 30).Draw(t, "age")) * time.Second),
	}
}

func tableOf(votes ...[]Vote) *Table {
	t := NewTable()
	t.Expect(keyOf("0"))
	for _, v := range votes {
		t.Merge(v, epoch)
	}
	return t
}

func TestMergeIsCommutativeAndIdempotent(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		votes := rapid.SliceOfN(rapid.Custom(anyVote), 1, 20).Draw(t, "votes")
		again := append(slices.Clone(votes), rapid.SliceOfN(rapid.SampledFrom(votes), 0, 10).Draw(t, "repeated")...)
		a, b := tableOf(votes), tableOf(rapid.Permutation(again).Draw(t, "order"))
		if !reflect.DeepEqual(a, b) {
			t.Fatalf("%v and %v", a, b)
		}
	})
}

func TestMergeIsAssociative(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		draw := func(name string) []Vote { return rapid.SliceOfN(rapid.Custom(anyVote), 0, 10).Draw(t, name) }
		a, b, c := draw("a"), draw("b"), draw("c")
		all := func(t *Table) []Vote { return slices.Concat(slices.Collect(maps.Values(t.votes))...) }
		left := tableOf(all(tableOf(a, b)), c)
		right := tableOf(a, all(tableOf(b, c)))
		if !reflect.DeepEqual(left, right) {
			t.Fatalf("%v and %v", left, right)
		}
	})
}

func TestMergeReportsChangedKeys(t *testing.T) {
	key := keyOf("a")
	table := NewTable()
	table.Expect(key)
	v := Vote{Key: key, Origin: "n1", Sequence: 5, State: Healthy, Repeat: time.Second, CastAt: epoch}
	step := func(what string, news bool, now time.Time, change func(*Vote)) {
		t.Helper()
		next := v
		change(&next)
		next.CastAt = now
		if changed, refused := table.Merge([]Vote{next}, now); len(changed) > 0 != news || refused > 0 {
			t.Errorf("%s: changed %v, refused %d", what, changed, refused)
		}
	}
	step("the first", true, epoch, func(*Vote) {})
	step("a repetition", false, epoch.Add(time.Second), func(v *Vote) { v.Sequence = 6 })
	step("an older one", false, epoch.Add(2*time.Second), func(v *Vote) { v.Sequence, v.State = 4, Unhealthy })
	step("another word", true, epoch.Add(2*time.Second), func(v *Vote) { v.Sequence, v.State = 7, Unhealthy })
	step("the same after a silence", true, epoch.Add(time.Minute), func(v *Vote) { v.Sequence, v.State = 8, Unhealthy })
	step("on something else", false, epoch, func(v *Vote) { v.Key = keyOf("b") })
	if got := table.Votes(key); len(got) != 1 || got[0].Sequence != 8 {
		t.Errorf("%+v", got)
	}
}

func TestVotesOnUnknownChecksAreKeptForAWhile(t *testing.T) {
	key := keyOf("a")
	v := Vote{Key: key, Origin: "n1", State: Healthy, Repeat: time.Second, CastAt: epoch}
	table := NewTable()
	table.Merge([]Vote{v}, epoch)
	table.Tidy(epoch.Add(keepUnexpected - 1))
	table.Expect(key)
	table.Tidy(epoch.Add(keepUnexpected))
	if len(table.Votes(key)) != 1 {
		t.Error("the vote was dropped although its check is now expected")
	}
	table.Tidy(epoch.Add(keepStale))
	if table.Len() != 0 {
		t.Error("a vote of ten minutes ago is kept")
	}
	table.Forget(key)
	table.Merge([]Vote{v}, epoch)
	table.Tidy(epoch.Add(keepUnexpected))
	if table.Len() != 0 || table.unexpected != 0 {
		t.Errorf("%d votes, %d strays", table.Len(), table.unexpected)
	}
}

// A message needs ten times the memory of a vote, and messages with expired votes are never sent again.
func TestMessagesAreKeptAsLongAsTheirVotesCount(t *testing.T) {
	key := keyOf("a")
	v := Vote{Key: key, Origin: "n1", Sequence: 1, State: Healthy, Repeat: time.Second, CastAt: epoch}
	table := NewTable()
	table.Expect(key)
	table.Merge([]Vote{v}, epoch)
	table.Sign([]Vote{v}, "message")
	other := v
	other.Sequence = 2
	table.Sign([]Vote{other}, "of a vote that is not there")
	table.Tidy(v.FreshUntil().Add(-1))
	if got := table.Votes(key)[0].Signed; got != "message" {
		t.Errorf("it came in %q", got)
	}
	table.Tidy(v.FreshUntil())
	if got := table.Votes(key); len(got) != 1 || got[0].Signed != "" {
		t.Errorf("it is kept: %+v", got)
	}
}

// For any input, the table stays bounded and its count of unexpected votes is correct.
func TestTableIsBounded(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		table := NewTable()
		now := epoch
		t.Repeat(map[string]func(*rapid.T){
			"merge": func(t *rapid.T) {
				v := anyVote(t)
				v.Origin = fmt.Sprint("n", rapid.IntRange(0, 40).Draw(t, "many"))
				v.CastAt = now
				table.Merge([]Vote{v}, now)
			},
			"expect": func(t *rapid.T) { table.Expect(anyVote(t).Key) },
			"forget": func(t *rapid.T) { table.Forget(anyVote(t).Key) },
			"tidy": func(t *rapid.T) {
				now = now.Add(time.Duration(rapid.IntRange(0, 90).Draw(t, "seconds")) * time.Second)
				table.Tidy(now)
			},
			"": func(t *rapid.T) {
				strays := 0
				for key, votes := range table.votes {
					if len(votes) > maxOrigins {
						t.Fatalf("%d votes on one check", len(votes))
					}
					if !table.expected[key] {
						strays += len(votes)
					}
				}
				if strays != table.unexpected {
					t.Fatalf("%d strays, counted as %d", strays, table.unexpected)
				}
			},
		})
	})
}

func TestFloodOfUnknownChecksIsRefused(t *testing.T) {
	table := NewTable()
	table.Expect(keyOf("mine"))
	refused := 0
	for i := range maxUnexpected + 100 {
		_, n := table.Merge([]Vote{{Key: keyOf(fmt.Sprint(i)), Origin: "n1", State: Healthy, Repeat: time.Second, CastAt: epoch}}, epoch)
		refused += n
	}
	if refused != 100 || table.Len() != maxUnexpected {
		t.Errorf("%d refused, %d kept", refused, table.Len())
	}
	if _, n := table.Merge([]Vote{{Key: keyOf("mine"), Origin: "n1", State: Healthy, Repeat: time.Second, CastAt: epoch}}, epoch); n != 0 {
		t.Error("a vote on a check of our own was refused")
	}
}

func TestMessagesReturnsThoseWithAFreshVote(t *testing.T) {
	table := NewTable()
	hear := func(key string, state State, signed string, age time.Duration) {
		table.Merge([]Vote{
			{Key: keyOf(key), Origin: "n1", State: state, Repeat: time.Second, CastAt: epoch.Add(-age), Signed: signed},
		}, epoch)
	}
	hear("a", Healthy, "mixed", time.Second)
	hear("b", Unhealthy, "mixed", time.Second)
	hear("c", Healthy, "mixed", time.Second)
	hear("d", Unsure, "doubt", 0)
	hear("e", Healthy, "well", 0)
	hear("f", Healthy, "also well", 0)
	hear("g", Unsure, "", 0) // without a signature
	hear("h", Unsure, "old", time.Minute-1)
	bad, good := table.Messages(epoch)
	if want := []SignedMessage{{"doubt", epoch}, {"mixed", epoch.Add(-time.Second)}}; !slices.Equal(bad, want) {
		t.Errorf("urgent: %v, want %v", bad, want)
	}
	if want := []SignedMessage{{"also well", epoch}, {"well", epoch}}; !slices.Equal(good, want) {
		t.Errorf("without: %v, want %v", good, want)
	}
}

// Messages runs for each full exchange, under the lock that every probe takes.
func BenchmarkMessages(b *testing.B) {
	table, signed := NewTable(), ""
	for i := range 30_000 {
		if i%27 == 0 {
			signed = fmt.Sprintf("%-600d", i)
		}
		v := Vote{
			Key: keyOf(fmt.Sprint(i % 10_000)), Origin: fmt.Sprint("n", i/10_000),
			Sequence: 1, State: Healthy, Repeat: time.Hour, CastAt: epoch, Signed: signed,
		}
		table.Expect(v.Key)
		table.Merge([]Vote{v}, epoch)
	}
	b.ReportAllocs()
	for b.Loop() {
		table.Messages(epoch)
	}
}
