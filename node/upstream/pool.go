package upstream

import (
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/upstream/balance"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Member is a backend with its weight in a pool.
type Member struct {
	Backend *Backend
	// Weight is relative to the other members. Zero means no new requests.
	Weight uint32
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
	// PanicPercent is the healthy percentage below which the pool fails open and ignores verdicts. Zero means
	// never.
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

	// rebuilding serializes rebuilds, so that the last one sees all verdicts. It is acquired with no other
	// lock held.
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
	// Join first, so that no verdict change is missed.
	for _, m := range p.members {
		m.Backend.join(p)
	}
	p.rebuild()
	return p
}

// lazyTableSize is the largest pool whose hash table is built on first use, in under a millisecond. A table
// takes 64 KiB, and many routes never get a request.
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

// AcceptsReturning reports whether member b accepts its sticky clients. This includes members of weight 0,
// and avoided or ejected members that the pool uses for lack of alternatives.
func (p *Pool) AcceptsReturning(b *Backend) bool {
	t := p.eligible.Load()
	unresponsive := t.unresponsiveEjection(b)
	return (t.failOpen || b.acceptsTraffic()) && (t.usesAvoided || !b.Avoided()) && !t.ejected[b] &&
		(unresponsive == nil || !unresponsive.failed)
}

// rebuild determines the eligible members from the current verdicts.
func (p *Pool) rebuild() {
	p.rebuilding.Lock()
	defer p.rebuilding.Unlock()
	next := &eligible{failOpen: p.mustFailOpen()}
	weights := p.addEligible(next)
	// If no healthy member is reachable, an unhealthy one may have recovered.
	if len(weights) == 0 && !next.failOpen && p.options.PanicPercent > 0 {
		next.failOpen = true
		weights = p.addEligible(next)
	}
	if len(weights) == 0 {
		next.failOpen, next.usesAvoided = p.mustFailOpen(), true
		weights = p.addEligible(next)
	}
	next.healthy = slices.ContainsFunc(next.backends, func(b *Backend) bool { return b.acceptsTraffic() && !b.Avoided() })
	p.prepare(next, weights)
	p.eligible.Store(next)
	if p.breaker != nil {
		p.breaker.lockAndGrantWaiting() // another backend may have capacity
	}
}

// addEligible adds the eligible members to t and returns their weights.
func (p *Pool) addEligible(t *eligible) (weights []uint32) {
	t.ejected = p.ejectedMembers(t.failOpen)
	for _, m := range p.members {
		if m.inRotation() && (t.failOpen || m.Backend.acceptsTraffic()) &&
			(t.usesAvoided || !m.Backend.Avoided()) && !t.ejected[m.Backend] {
			t.backends = append(t.backends, m.Backend)
			weights = append(weights, m.Weight)
		}
	}
	if t.unresponsive = p.unresponsive(t.backends); len(t.unresponsive) == 0 {
		return weights
	}
	n := 0
	for i, b := range t.backends {
		if t.unresponsiveEjection(b) == nil {
			t.backends[n], weights[n] = b, weights[i]
			n++
		}
	}
	t.backends = t.backends[:n]
	return weights[:n]
}
