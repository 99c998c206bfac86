package vote

import (
	"cmp"
	"slices"
	"time"
)

// Count is the vote tally for a check.
type Count struct {
	// State is Healthy or Unhealthy if a quorum agrees, and Undecided otherwise.
	State State
	// Reason comes from the highest-ranked voter for State.
	Reason string
	// Counted holds up to Probers counted votes, by rank.
	Counted []Vote
	// Until is when the first counted vote expires, or zero if there is none.
	Until time.Time
}

// Decide counts the votes on one check. A vote is valid if it is fresh, Healthy or Unhealthy, and from a
// member. The Probers highest-ranked valid votes count. These normally come from the assigned probers; a
// stand-in replaces a silent one, and a former prober counts until its successor votes.
func Decide(votes []Vote, members Members, now time.Time) Count {
	type ranked struct {
		vote Vote
		rank int
	}
	valid := make([]ranked, 0, len(votes))
	for _, v := range votes {
		if v.State != Healthy && v.State != Unhealthy || !now.Before(v.FreshUntil()) {
			continue
		}
		if rank, isMember := members.Rank(v.Key, v.Origin); isMember {
			valid = append(valid, ranked{v, rank})
		}
	}
	slices.SortFunc(valid, func(a, b ranked) int { return cmp.Compare(a.rank, b.rank) })
	var c Count
	for _, p := range valid[:min(len(valid), Probers)] {
		c.Counted = append(c.Counted, p.vote)
		if until := p.vote.FreshUntil(); c.Until.IsZero() || until.Before(c.Until) {
			c.Until = until
		}
	}
	c.State, c.Reason = winner(c.Counted)
	return c
}

func winner(votes []Vote) (State, string) {
	for _, state := range []State{Healthy, Unhealthy} {
		n, reason := 0, ""
		for _, v := range votes {
			if v.State != state {
				continue
			}
			if n++; n == 1 {
				reason = v.Reason
			}
		}
		if n >= Quorum {
			return state, reason
		}
	}
	return Undecided, ""
}
