package state

import (
	"cmp"
	"slices"
	"time"
)

// Roster is the list of members. It keeps members that are gone for a while, because memberlist forgets them within a
// minute. It is not safe for concurrent use.
type Roster struct {
	keep    time.Duration
	limit   int
	members map[Origin]Member
	// lower has the members that report a lower sequence than before, and since when.
	lower   map[Origin]time.Time
	returns map[Origin]rejoin
}

// settleTime is how long a member that died repeatedly must stay alive until it is listed as alive.
const settleTime = 30 * time.Second

// rejoin is the return of a dead member at the same address.
type rejoin struct {
	at time.Time // zero: it is dead again
	// failed: it died again within settleTime. A member behind NAT or a firewall can refute its death, but others cannot reach it.
	// Without settleTime its state would alternate between dead and alive.
	failed bool
}

// refuteTime is enough for a member to replace facts that an attacker replayed in its name.
const refuteTime = 10 * time.Second

// Change is one difference that a Merge made. Before is the zero Liveness for a new member, and Member.State is the zero
// Liveness for a member that was removed from the list. The two are equal if only the facts or the address have changed.
type Change struct {
	Member Member
	Before Liveness
	// Unreachable: the member died again soon after its return, so it can probably reach others, but they cannot reach it.
	Unreachable bool
}

// NewRoster returns an empty roster. It keeps members that are gone for the duration keep, at most limit of them.
func NewRoster(keep time.Duration, limit int) *Roster {
	return &Roster{keep: keep, limit: limit, members: make(map[Origin]Member), returns: make(map[Origin]rejoin), lower: make(map[Origin]time.Time)}
}

// Merge updates the roster with memberlist's complete list of members at the time now. It returns the changes, sorted by name.
// It ignores Since. A member that is missing from seen is dead, because memberlist forgets only dead members. Facts with a
// lower sequence than the known ones were replayed: they are ignored and counted in stale. If the member does not replace them,
// its clock was set back before a restart, and they are accepted.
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
		if !present[key] && (!m.State.Gone() || r.settles(key)) {
			m.State = Dead
			changes = r.put(changes, m, now)
		}
	}
	changes = r.forget(changes, now)
	slices.SortFunc(changes, func(a, b Change) int { return compare(a.Member, b.Member) })
	return changes, stale
}

// replayed reports whether the facts of m are older than the known ones.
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

// settles reports whether a member is alive but still listed as dead.
func (r *Roster) settles(key Origin) bool {
	back := r.returns[key]
	return back.failed && !back.at.IsZero() && r.members[key].State == Dead
}

// settle returns the state to list: a member that died again soon after a return stays dead until it has been alive for settleTime.
func (r *Roster) settle(key Origin, old, m Member, now time.Time) Liveness {
	back, known := r.returns[key]
	switch {
	case m.State == Left || known && old.Address != m.Address:
		delete(r.returns, key)
	case m.State == Alive && old.State == Dead && back.at.IsZero() && m.Sequence > old.Sequence:
		// A member that refutes its death repeats its metadata. New metadata comes from a restarted process.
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

// forget removes members that have been gone for too long, and the longest gone ones above the limit.
func (r *Roster) forget(changes []Change, now time.Time) []Change {
	var gone []Member
	for key, m := range r.members {
		if m.State.Gone() && !r.settles(key) {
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

// OthersReadFields reports whether there are other members than self and all read metadata of layout 2. Dead members count,
// because they may return; those that left do not.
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
