package vote

import (
	"cmp"
	"slices"
	"time"
)

// Count is the result of counting the votes on a check.
type Count struct {
	// Healthy or Unhealthy if a quorum agrees, else Undecided.
	State State
	// The reason given by the highest-ranked voter for State.
	Reason string
	// The votes that were counted, the highest-ranked voter first; at most Probers.
	Counted []Vote
	// When the first of the counted votes expires; zero: no vote was counted.
	Until time.Time
}

// Decide counts the votes on one check. A vote is valid if it is fresh, Healthy or Unhealthy, and from a member. The valid votes
// of the highest-ranked Probers count. These are normally the members that have to probe. If one of them is silent, the vote of
// its stand-in counts. After a duty has moved, the old prober counts until the new one has voted.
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
