package upstream

import (
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/upstream/balance"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Member is a backend with its weight in a pool.
type Member struct {
	Backend *Backend
	// Weight is relative to the other members, and divided among the backend's eligible endpoints. Zero means no new
	// requests.
	Weight uint32
	// Backup members get requests only while no other endpoint is usable.
	Backup bool
}

// PoolOptions configure a pool. The zero value is round robin.
type PoolOptions struct {
	// Balancing must not be modified. If nil, round robin is used.
	Balancing *resourcev1.LoadBalancing
	// CircuitBreaker optionally limits concurrent requests.
	CircuitBreaker *resourcev1.CircuitBreaker
	// Before is the previous pool of the same name, if any. Its circuit breaker counts carry over.
	Before *Pool
	// SlowStart is the ramp-up time for a new or recovered backend. Zero disables it. Hash policies ignore
	// it.
	SlowStart time.Duration
	// PanicPercent is the percentage of healthy backends below which the pool fails open and ignores health
	// verdicts. If zero, the pool never fails open.
	PanicPercent uint32
	// Random returns 64 random bits. It is called concurrently. If nil, math/rand/v2 is used.
	Random func() uint64
}

// Pool selects an eligible backend for each request. It is safe for concurrent use.
type Pool struct {
	members []Member
	options PoolOptions
	policy  balance.Policy
	table   func() *balance.Table // nil unless the policy hashes

	// eligible is replaced atomically when a verdict changes, so that Select needs no lock.
	eligible atomic.Pointer[eligible]

	outliers atomic.Pointer[outliers] // nil without outlier detection
	breaker  *breaker                 // nil without limits

	later *throttle // runs rebuildNow; nil unless a member has endpoints

	// rebuilding serializes rebuilds, so that the last one sees all verdicts.
	rebuilding sync.Mutex
}

// NewPool returns a pool with a copy of members. The caller releases the backends after Close. NewPool panics
// if [balance.PolicyOf] rejects the policy.
func NewPool(members []Member, o PoolOptions) *Pool {
	policy, err := balance.PolicyOf(o.Balancing.GetPolicy())
	if err != nil {
		panic(err)
	}
	p := &Pool{members: slices.Clone(members), options: o, policy: policy, breaker: newBreaker(o.CircuitBreaker, o.Before)}
	p.options.Before = nil // avoid retaining all earlier pools
	if p.options.Random == nil {
		p.options.Random = rand.Uint64
	}
	if policy.NewTable != nil {
		p.useTable(policy.NewTable)
	}
	if slices.ContainsFunc(members, func(m Member) bool { return m.Backend.set != nil }) {
		p.later = &throttle{run: p.rebuildNow}
	}
	// Subscribe to the members before the first rebuild, so that no health verdict change is missed.
	for _, m := range p.members {
		m.Backend.join(p)
	}
	p.rebuild()
	return p
}

// lazyTableSize is the maximum number of members for which a pool's hash table is built lazily, on first use.
// Building such a table takes under a millisecond. Each table occupies 64 KiB, and many routes never receive a
// request.
const lazyTableSize = 100

// useTable enables hash-based selection.
func (p *Pool) useTable(table func([]balance.Member) *balance.Table) {
	p.table = sync.OnceValue(func() *balance.Table { return table(p.tableMembers()) })
	if len(p.members) > lazyTableSize {
		p.table()
	}
}

// tableMembers returns the hash table members. They are keyed by address rather than identity, so that
// changing a health check does not move clients.
func (p *Pool) tableMembers() []balance.Member {
	members := make([]balance.Member, len(p.members))
	for i, m := range p.members {
		members[i] = balance.Member{Key: balance.Hash([]byte(m.Backend.Address())), Weight: m.Weight}
	}
	return members
}

// Close unsubscribes the pool from verdict changes. In-flight requests may still use it.
func (p *Pool) Close() {
	for _, m := range p.members {
		m.Backend.leave(p)
	}
	if p.later != nil {
		p.later.stop()
	}
}

// Members returns the members passed to NewPool. The slice must not be modified.
func (p *Pool) Members() []Member { return p.members }

// Balancing returns PoolOptions.Balancing. It must not be modified.
func (p *Pool) Balancing() *resourcev1.LoadBalancing { return p.options.Balancing }

// Preview returns the backend that hash selects, or the first eligible one if the policy uses no hash,
// without counting a selection. If no member is eligible, it returns the first member and false. It returns
// nil for an empty pool.
func (p *Pool) Preview(hash uint64) (b *Backend, isEligible bool) {
	if p.table != nil {
		if b := p.Select(hash, nil); b != nil {
			return b, true
		}
	} else if t := p.eligible.Load(); len(t.backends) > 0 {
		return t.backends[0], true
	}
	if len(p.members) > 0 {
		return p.members[0].Backend, false
	}
	return nil, false
}

// HasEligible reports whether any member is eligible.
func (p *Pool) HasEligible() bool { return len(p.eligible.Load().backends) > 0 }

// HasHealthy reports whether any eligible member is healthy and reachable. If none is, the pool may fail
// open.
func (p *Pool) HasHealthy() bool { return p.eligible.Load().healthy }

// AcceptsReturning reports whether b, a member or endpoint, accepts requests from clients that are pinned to it
// by a sticky session. Members of weight 0 accept such requests, as do avoided or ejected members that the pool
// uses for lack of alternatives.
func (p *Pool) AcceptsReturning(b *Backend) bool {
	t := p.eligible.Load()
	unresponsive := t.unresponsiveEjection(b)
	switch b.listedAs() {
	case model.EndpointPending, endpointRemoved:
		return false
	case model.EndpointMissing:
		if !b.acceptsTraffic() {
			return false
		}
	}
	return (t.failOpen || b.acceptsTraffic()) && (t.usesAvoided || !b.Avoided()) && !t.excludes(b) &&
		(unresponsive == nil || !unresponsive.failed)
}

// rebuild updates the eligible backends after a change of health. With many endpoints, it does so in the background.
func (p *Pool) rebuild() {
	if t := p.eligible.Load(); t != nil && t.large {
		p.later.schedule(0)
		return
	}
	p.rebuildNow()
}

// scratch holds the reusable temporary slices of a rebuild, which would otherwise account for most of a
// rebuild's allocations.
type scratch struct{ all, usable []candidate }

var scratchPool = sync.Pool{New: func() any { return new(scratch) }}

func (s *scratch) release(all, usable []candidate) {
	clear(all)
	clear(usable)
	s.all, s.usable = all, usable
	scratchPool.Put(s)
}

// rebuildNow determines the eligible backends from the current endpoints and verdicts.
func (p *Pool) rebuildNow() { p.rebuildPaced(new(bundle.Pace)) }

// rebuildPaced is like rebuildNow, but uses the caller's Pace to throttle the work if there are many endpoints.
func (p *Pool) rebuildPaced(pace *bundle.Pace) {
	p.rebuilding.Lock()
	defer p.rebuilding.Unlock()
	var lists []*endpointList
	if p.later != nil {
		lists = make([]*endpointList, len(p.members))
		for i, m := range p.members {
			if set := m.Backend.set; set != nil {
				lists[i] = set.list.Load()
			}
		}
	}
	scratch := scratchPool.Get().(*scratch)
	all := p.appendCandidates(scratch.all[:0], lists, pace)
	next := &eligible{failOpen: p.mustFailOpen(all), large: p.later != nil && len(all) > maxImmediate}
	usable := p.appendUsable(slices.Grow(scratch.usable[:0], len(all)), next, all)
	defer scratch.release(all, usable[:len(all)])
	// If no healthy member is reachable, fail open, since an unhealthy member may have recovered.
	if len(usable) == 0 && !next.failOpen && p.options.PanicPercent > 0 {
		next.failOpen = true
		usable = p.appendUsable(usable, next, all)
	}
	if len(usable) == 0 {
		next.failOpen, next.usesAvoided = p.mustFailOpen(all), true
		usable = p.appendUsable(usable, next, all)
	}
	if next.large {
		pace.LongStep()
	}
	chosen := p.preferred(next, usable, all, lists)
	next.backends = make([]*Backend, len(chosen))
	for i, c := range chosen {
		next.backends[i] = c.Backend
		next.healthy = next.healthy || c.healthy && !c.isAvoided
	}
	p.prepare(next, chosen, lists)
	p.eligible.Store(next)
	if p.breaker != nil {
		p.breaker.lockAndGrantWaiting() // another backend may have capacity
	}
}

// appendUsable appends the candidates that can receive requests to usable, which must be empty, and records the
// ejections in t.
func (p *Pool) appendUsable(usable []candidate, t *eligible, all []candidate) []candidate {
	t.excluded = p.ejectedMembers(all, t.failOpen)
	for _, c := range all {
		if c.inRotation && (t.failOpen || c.healthy) && (t.usesAvoided || !c.isAvoided) && !t.excluded[c.Backend] {
			usable = append(usable, c)
		}
	}
	if t.unresponsive = p.unresponsive(usable); len(t.unresponsive) == 0 {
		return usable
	}
	return slices.DeleteFunc(usable, func(c candidate) bool { return t.unresponsiveEjection(c.Backend) != nil })
}
