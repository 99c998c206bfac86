package vote

import (
	"cmp"
	"slices"
	"time"
)

// Count is the vote tally for a health check.
type Count struct {
	// State is Healthy or Unhealthy if a quorum agrees, and Undecided otherwise.
	State State
	// Reason is the reason given by the highest-ranked node that voted for State.
	Reason string
	// Counted holds the votes that were counted, at most Probers, ordered by rank.
	Counted []Vote
	// Until is when the first counted vote expires, or zero if there is none.
	Until time.Time
}

// Decide counts the votes on one health check. A vote is valid if it is unexpired, is Healthy or Unhealthy, and
// comes from a member. Only the Probers highest-ranked valid votes count. These normally come from the assigned
// probers, but a substitute's vote replaces that of a prober that has stopped voting, and a former prober's vote
// counts until its successor votes.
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
