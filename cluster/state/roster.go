package state

import (
	"cmp"
	"slices"
	"time"
)

// Roster is the member list. It retains departed members, which memberlist forgets within a minute. It is not
// safe for concurrent use.
type Roster struct {
	keep    time.Duration
	limit   int
	members map[Origin]Member
	// lower records when a member started reporting a lower sequence number than before.
	lower   map[Origin]time.Time
	returns map[Origin]rejoin
}

// settleTime is how long a flapping member must stay alive before it is listed as alive.
const settleTime = 30 * time.Second

// rejoin tracks a dead member's return at the same address.
type rejoin struct {
	at time.Time // time of the return; zero if the member died again
	// failed is set if the member died again within settleTime. A member behind NAT or a firewall can refute
	// its death while remaining unreachable, and would otherwise flap between dead and alive.
	failed bool
}

// refuteTime is the time allowed for a member to supersede old Facts that an attacker has replayed.
const refuteTime = 10 * time.Second

// Change is a roster change detected by Merge. Before is zero for a new member, and Member.State is zero for a
// removed member. Before equals Member.State if only the member's Facts or address changed.
type Change struct {
	Member Member
	Before Liveness
	// Unreachable is set if the member died again soon after returning, which suggests one-way connectivity.
	Unreachable bool
}

// NewRoster returns an empty roster that retains up to limit departed members for the duration keep.
func NewRoster(keep time.Duration, limit int) *Roster {
	return &Roster{
		keep: keep, limit: limit,
		members: make(map[Origin]Member), returns: make(map[Origin]rejoin), lower: make(map[Origin]time.Time),
	}
}

// Merge updates the roster from memberlist's complete list, ignoring the Since fields, and returns the
// changes sorted by name. A member missing from seen is dead, because memberlist forgets only dead members.
//
// Facts with a lower sequence number are treated as replays: they are ignored and counted in stale. If the
// member does not supersede them, it must have restarted with its clock set back, and they are accepted.
func (r *Roster) Merge(seen []Member, now time.Time) (changes []Change, stale int) {
	present := make(map[Origin]bool, len(seen))
	for _, m := range seen {
		present[Origin{m.Role, m.Name}] = true
		if old := r.members[Origin{m.Role, m.Name}]; r.replayed(old, m, now) {
			stale++
			m.Facts, m.KeyFingerprint, m.ReadsFields, m.Sequence = old.Facts, old.KeyFingerprint, old.ReadsFields, old.Sequence
		}
		changes = r.put(changes, m, now)
	}
	for key, m := range r.members {
		if !present[key] && (!m.State.Gone() || r.isSettling(key)) {
			m.State = Dead
			changes = r.put(changes, m, now)
		}
	}
	changes = r.forget(changes, now)
	slices.SortFunc(changes, func(a, b Change) int { return compare(a.Member, b.Member) })
	return changes, stale
}

// replayed reports whether m's facts should be ignored as older than the known facts.
func (r *Roster) replayed(old, m Member, now time.Time) bool {
	key := Origin{m.Role, m.Name}
	if m.Sequence >= old.Sequence {
		delete(r.lower, key)
		return false
	}
	since, known := r.lower[key]
	if !known {
		r.lower[key] = now
		return true
	}
	if m.State.Gone() || now.Sub(since) < refuteTime {
		return true
	}
	delete(r.lower, key)
	return false
}

func (r *Roster) put(changes []Change, m Member, now time.Time) []Change {
	key := Origin{m.Role, m.Name}
	old, known := r.members[key]
	m.State = r.settle(key, old, m, now)
	m.Since = now
	if known && old.State == m.State {
		m.Since = old.Since
	}
	if known && old == m {
		return changes
	}
	r.members[key] = m
	return append(changes, Change{Member: m, Before: old.State, Unreachable: m.State == Dead && r.returns[key].failed})
}

// isSettling reports whether a member has rejoined but is still listed as dead.
func (r *Roster) isSettling(key Origin) bool {
	back := r.returns[key]
	return back.failed && !back.at.IsZero() && r.members[key].State == Dead
}

// settle returns the liveness to list for m. A flapping member stays listed as dead until it has been alive for
// settleTime.
func (r *Roster) settle(key Origin, old, m Member, now time.Time) Liveness {
	back, known := r.returns[key]
	switch {
	case m.State == Left || known && old.Address != m.Address:
		delete(r.returns, key)
	case m.State == Alive && old.State == Dead && back.at.IsZero() && m.Sequence > old.Sequence:
		// A member that refutes its death repeats its old metadata, so new metadata indicates a restart.
		delete(r.returns, key)
	case m.State == Alive && old.State == Dead:
		if back.at.IsZero() {
			back.at = now
			r.returns[key] = back
		}
		if back.failed && now.Sub(back.at) < settleTime {
			return Dead
		}
	case m.State == Dead && known && !back.at.IsZero():
		if now.Sub(back.at) < settleTime {
			r.returns[key] = rejoin{failed: true}
		} else {
			delete(r.returns, key)
		}
	}
	return m.State
}

// forget removes departed members that have expired, and evicts the oldest departed members beyond the limit.
func (r *Roster) forget(changes []Change, now time.Time) []Change {
	var gone []Member
	for key, m := range r.members {
		if m.State.Gone() && !r.isSettling(key) {
			gone = append(gone, m)
		}
	}
	slices.SortFunc(gone, func(a, b Member) int {
		return cmp.Or(b.Since.Compare(a.Since), compare(a, b))
	})
	for i, m := range gone {
		if i < r.limit && now.Sub(m.Since) < r.keep {
			continue
		}
		delete(r.members, Origin{m.Role, m.Name})
		delete(r.returns, Origin{m.Role, m.Name})
		delete(r.lower, Origin{m.Role, m.Name})
		before := m.State
		m.State = 0
		changes = append(changes, Change{Member: m, Before: before})
	}
	return changes
}

// OthersReadFields reports whether there are members besides self and all of them support metadata layout 2.
// Dead members count, because they may return; members that left do not.
func (r *Roster) OthersReadFields(self Origin) bool {
	some := false
	for key, m := range r.members {
		if key == self || m.State == Left {
			continue
		}
		if !m.ReadsFields {
			return false
		}
		some = true
	}
	return some
}

// Members returns a copy of the list, sorted by name and role.
func (r *Roster) Members() []Member {
	members := make([]Member, 0, len(r.members))
	for _, m := range r.members {
		members = append(members, m)
	}
	slices.SortFunc(members, compare)
	return members
}
