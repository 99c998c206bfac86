package upstream

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/endpointlist"
	"github.com/pyserve/pyserve/config/model"
)

// candidate is a snapshot of a static member or of a member's endpoint, taken during a pool rebuild.
type candidate struct {
	*Backend
	member, index int32  // positions in Pool.members and in the member's endpoints; index is -1 for a member
	weight        uint32 // relative to the member's other endpoints
	rank          uint32 // order of preference among the member's endpoints, lowest first
	tier          tier
	inRotation    bool // gets new requests when healthy
	healthy       bool // the verdict allows requests
	isAvoided     bool
	unresponsive  bool // has an ejection, which the pool may not apply
}

// tier orders a pool's candidates. Requests go to the first tier with a usable candidate.
type tier uint8

const (
	tierTerminating tier = 1
	tierBackup      tier = 2
	tiers                = 4 // number of combinations of the two flags
)

// rankUnproven is added to the rank of a new endpoint that has no health verdict yet, so that it sorts after all
// SRV priorities.
const rankUnproven = 1 << 16

// appendCandidates appends the pool's candidates in member order. lists holds the members' endpoints, or is nil.
func (p *Pool) appendCandidates(all []candidate, lists []*endpointList, pace *bundle.Pace) []candidate {
	for i, m := range p.members {
		c := candidate{member: int32(i), index: -1, weight: 1}
		if m.Backup {
			c.tier = tierBackup
		}
		// A host name with no resolved addresses is itself the candidate: requests wait for its first DNS
		// lookup, or fail with the lookup error.
		if set := m.Backend.set; set == nil || len(lists[i].backends) == 0 && set.feed.isHost() {
			c.Backend, c.inRotation, c.healthy = m.Backend, m.Weight > 0 && m.Backend.Drained() == nil, m.Backend.acceptsTraffic()
			c.isAvoided, c.unresponsive = c.Avoided(), c.responses.ejection.Load() != nil
			all = append(all, c)
			continue
		}
		all = slices.Grow(all, len(lists[i].backends))
		for j, b := range lists[i].backends {
			if j >= maxImmediate && j%64 == 0 { // smaller sets may be rebuilt on a request's goroutine
				pace.LongStep()
			}
			c, e, state, health := c, b.endpoint, b.listedAs(), b.verdict.Load().State
			c.Backend, c.index, c.weight, c.rank, c.healthy = b, int32(j), e.weight.Load(), e.priority.Load(), b.accepts(health)
			replaced := state == model.EndpointPending && c.weight == model.ReplacedWeight
			if replaced {
				state, c.weight = model.EndpointTerminating, 1
			}
			c.inRotation = m.Weight > 0 && b.Drained() == nil && state != model.EndpointPending &&
				(state != model.EndpointMissing || c.healthy)
			c.isAvoided, c.unresponsive = b.Avoided(), b.responses.ejection.Load() != nil
			if state == model.EndpointTerminating {
				c.tier |= tierTerminating
			}
			if e.unproven && health == Unknown {
				c.rank += rankUnproven
			}
			all = append(all, c)
		}
	}
	return all
}

// preferred returns the usable candidates that receive requests: each member's best-ranked candidates in the
// best tier. It records the remaining candidates in t, and overwrites the usable and scratch slices.
func (p *Pool) preferred(t *eligible, usable, scratch []candidate, lists []*endpointList) []candidate {
	if !slices.ContainsFunc(usable, func(c candidate) bool { return c.tier != usable[0].tier || c.rank != usable[0].rank }) {
		return usable
	}
	best := slices.MinFunc(usable, func(a, b candidate) int {
		return cmp.Or(healthyFirst(a, b), cmp.Compare(a.tier, b.tier))
	}).tier
	chosen, standby := usable[:0], scratch[:0]
	for rest := usable; len(rest) > 0; {
		own := rest[:memberRun(rest)]
		rest = rest[len(own):]
		var first *candidate
		for i, c := range own {
			if c.tier == best && (first == nil || cmp.Or(healthyFirst(c, *first), cmp.Compare(c.rank, first.rank)) < 0) {
				first = &own[i]
			}
		}
		var rank uint32
		if first != nil {
			rank = first.rank
		}
		var keys []uint64
		for _, c := range own {
			if c.tier == best && c.rank == rank {
				chosen = append(chosen, c)
				continue
			}
			standby = append(standby, c)
			switch {
			case c.tier == best && c.rank%rankUnproven <= rank: // another node may have seen an unproven endpoint pass
			case c.index < 0:
				t.exclude(c.Backend)
			case keys == nil:
				keys = make([]uint64, 0, len(own))
				fallthrough
			default:
				keys = append(keys, lists[c.member].keys[c.index])
			}
		}
		if keys != nil {
			t.excludeEndpoints(p.members[own[0].member].Backend, keys)
		}
	}
	order := func(a, b candidate) int { return cmp.Or(cmp.Compare(a.tier, b.tier), cmp.Compare(a.rank, b.rank)) }
	if !slices.IsSortedFunc(standby, order) {
		slices.SortStableFunc(standby, order)
	}
	t.standby = make([]*Backend, len(standby))
	for i, c := range standby {
		t.standby[i] = c.Backend
	}
	return chosen
}

// healthyFirst sorts healthy candidates before unhealthy ones. Both kinds are usable only in a pool that fails
// open.
func healthyFirst(a, b candidate) int {
	switch {
	case a.healthy == b.healthy:
		return 0
	case a.healthy:
		return -1
	}
	return 1
}

// memberRun returns the number of leading candidates that belong to the same member.
func memberRun(all []candidate) int {
	n := 1
	for n < len(all) && all[n].member == all[0].member {
		n++
	}
	return n
}

// weightScale is divisible by every integer from 1 to 16, so that a member's weight divides evenly among a small
// number of endpoints.
const weightScale = 720720

// weightsOf returns the weight of each chosen endpoint, dividing each member's weight among its endpoints.
func (p *Pool) weightsOf(chosen []candidate) []uint32 {
	weights := make([]uint32, 0, len(chosen))
	for rest := chosen; len(rest) > 0; {
		own := rest[:memberRun(rest)]
		rest = rest[len(own):]
		total, sum := p.members[own[0].member].Weight, 0.0
		for _, c := range own {
			sum += float64(c.weight)
		}
		for _, c := range own {
			switch {
			case p.later == nil:
				weights = append(weights, total)
			case len(own) == len(chosen):
				weights = append(weights, c.weight)
			default:
				share := math.Round(float64(total) * weightScale * float64(c.weight) / sum)
				weights = append(weights, uint32(min(max(share, 1), math.MaxUint32)))
			}
		}
	}
	return weights
}

// Endpoints yields each pool member that has a fixed address, and the current endpoints of each remaining
// member.
func (p *Pool) Endpoints(yield func(*Backend) bool) {
	for _, m := range p.members {
		if m.Backend.set == nil && !yield(m.Backend) {
			return
		}
		for _, b := range m.Backend.Endpoints() {
			if !yield(b) {
				return
			}
		}
	}
}

// EndpointsVersion returns a number that changes whenever the result of Endpoints does.
func (p *Pool) EndpointsVersion() (version uint64) {
	for _, m := range p.members {
		if m.Backend.set != nil {
			version += m.Backend.set.list.Load().version
		}
	}
	return version
}

// OldestEndpoint returns one of the member's longest-standing endpoints that accept sticky clients, or nil. It serves
// clients whose cookie dates from when the member had a single address.
func (p *Pool) OldestEndpoint(member *Backend) (oldest *Backend) {
	var ties uint64
	for _, b := range member.Endpoints() {
		if !p.AcceptsReturning(b) || oldest != nil && b.endpoint.joined > oldest.endpoint.joined {
			continue
		}
		if ties++; oldest != nil && b.endpoint.joined < oldest.endpoint.joined {
			ties = 1
		}
		if ties == 1 || p.options.Random()%ties == 0 {
			oldest = b
		}
	}
	return oldest
}

// KeepsTunnel reports whether a tunnel to the member's endpoint at address may stay open. It always returns true
// if the member is a host name, since a DNS answer often lists only some of the servers. An SRV answer
// usually lists all of them.
func (p *Pool) KeepsTunnel(member *Backend, address string) bool {
	if member.set == nil || member.set.feed.isHost() {
		return true
	}
	b := member.EndpointAt(address)
	if b == nil {
		w := member.set.feed.watcher
		return w != nil && w.Current() != nil && w.Current().Partial
	}
	// A terminating pod has a grace period to end its sessions. A container's tunnels are moved
	// before it is killed.
	source := member.spec.Discovery
	isStoppedMember := b.listedAs() == model.EndpointTerminating && source != nil &&
		strings.HasPrefix(source.Key, endpointlist.ServicePrefix)
	return !isStoppedMember || p.AcceptsReturning(b)
}
