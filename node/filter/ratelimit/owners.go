package ratelimit

import (
	"cmp"
	"hash/fnv"
	"slices"
	"sync"
)

// Owners maps each key to its quota owner: the reachable member with the highest score for the key
// (rendezvous hashing). Nodes that see the same members agree on every owner, and when a member joins or
// leaves, only its keys move. An unresponsive member is skipped immediately, long before gossip declares it
// dead. Methods are safe for concurrent use.
type Owners struct {
	self string

	mu      sync.Mutex  // guards members
	members []candidate // sorted by name, self included
}

type candidate struct {
	name        string
	hash        uint64
	unreachable bool // the last call to this member failed
	suspect     bool // another node may have failed to reach it
}

// NewOwners returns an Owners whose only member is self, the local node. The local node always counts as
// reachable.
func NewOwners(self string) *Owners {
	return &Owners{self: self, members: []candidate{newCandidate(self)}}
}

func newCandidate(name string) candidate {
	h := fnv.New64a()
	h.Write([]byte(name))
	return candidate{name: name, hash: h.Sum64()}
}

// SetMembers replaces the member list and reports whether it changed. Self is always a member.
func (o *Owners) SetMembers(names []string) (changed bool) {
	names = append(slices.Clone(names), o.self)
	slices.Sort(names)
	names = slices.Compact(names)
	o.mu.Lock()
	defer o.mu.Unlock()
	if slices.EqualFunc(o.members, names, func(m candidate, name string) bool { return m.name == name }) {
		return false
	}
	members := make([]candidate, len(names))
	for i, name := range names {
		if m := o.find(name); m != nil {
			members[i] = *m
		} else {
			members[i] = newCandidate(name)
		}
	}
	o.members = members
	return true
}

// find returns the named member, or nil. The caller holds mu.
func (o *Owners) find(name string) *candidate {
	if i, ok := slices.BinarySearchFunc(o.members, name,
		func(m candidate, name string) int { return cmp.Compare(m.name, name) }); ok {
		return &o.members[i]
	}
	return nil
}

// owner returns the node that owns the rate limit key. The caller holds mu.
func (o *Owners) owner(key uint64) *candidate {
	var owner *candidate
	var highest uint64
	for i := range o.members {
		m := &o.members[i]
		if m.unreachable {
			continue
		}
		if s := score(m.hash, key); owner == nil || s > highest {
			owner, highest = m, s
		}
	}
	return owner
}

// score returns a member's rendezvous score for key. It applies the SplitMix64 finalizer, because FNV alone
// poorly distributes names that differ only in their last bytes.
func score(hash, key uint64) uint64 {
	x := hash ^ key
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// Owner returns the name of the node that owns the rate limit key.
func (o *Owners) Owner(key uint64) string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.owner(key).name
}

// Owns reports whether this node owns a key for which another node requested quota. If not, it marks the
// owner as suspect: the requesting node either failed to reach the owner or has a different member list.
func (o *Owners) Owns(key uint64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	m := o.owner(key)
	m.suspect = m.name != o.self
	return !m.suspect
}

// SetReachable records whether a call to a member succeeded.
func (o *Owners) SetReachable(name string, reachable bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if m := o.find(name); m != nil && name != o.self {
		m.unreachable = !reachable
	}
}

// Suspects returns the members to probe: those marked suspect since the previous call and, if all is set, the
// unreachable members.
func (o *Owners) Suspects(all bool) (names []string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for i := range o.members {
		m := &o.members[i]
		if m.suspect && !m.unreachable || all && m.unreachable {
			names = append(names, m.name)
		}
		m.suspect = false
	}
	return names
}

// Count returns the number of members, self included.
func (o *Owners) Count() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.members)
}

// Unreachable returns the number of members that did not respond to the last call.
func (o *Owners) Unreachable() (n int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, m := range o.members {
		if m.unreachable {
			n++
		}
	}
	return n
}
