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
	// Relative to the other members. 0: no new requests.
	Weight uint32
}

// PoolOptions configure a pool. The zero value is round robin.
type PoolOptions struct {
	// Nil: round robin. It must not be changed.
	Balancing *resourcev1.LoadBalancing
	// Nil, or without max_connections and max_requests: no limits.
	CircuitBreaker *resourcev1.CircuitBreaker
	// The previous pool of the same name, whose circuit breaker counts are continued. Nil: none.
	Before *Pool
	// The time in which a new or returning backend reaches its full share. 0: at once. Hash policies have no slow start.
	SlowStart time.Duration
	// The pool fails open, which means that it uses all members regardless of their verdicts, if less than this percentage is
	// healthy. 0: never.
	PanicPercent uint32
	// Returns 64 random bits. Called concurrently. Nil: math/rand/v2.
	Random func() uint64
}

// Pool selects one of several backends for each request, by weight, among the eligible ones. Its methods may be called
// concurrently.
type Pool struct {
	members []Member
	options PoolOptions
	policy  balance.Policy
	table   func() *balance.Table // of members, with hash policies; else nil

	// Replaced as a whole when a verdict changes, so that Select needs no lock.
	eligible atomic.Pointer[eligible]

	outliers atomic.Pointer[outliers] // nil: no outlier detection
	breaker  *breaker                 // nil: no limits

	// rebuilding serialises rebuilds, so that the last one sees all verdicts. It is taken with no other lock held.
	rebuilding sync.Mutex
}

// NewPool returns a pool of members, which it copies. The caller releases the backends after Close. NewPool panics on a policy
// for which Supports returns an error.
func NewPool(members []Member, o PoolOptions) *Pool {
	policy, err := balance.PolicyOf(o.Balancing.GetPolicy())
	if err != nil {
		panic(err)
	}
	p := &Pool{members: slices.Clone(members), options: o, policy: policy, breaker: newBreaker(o.CircuitBreaker, o.Before)}
	p.options.Before = nil // otherwise no pool would ever be freed
	if p.options.Random == nil {
		p.options.Random = rand.Uint64
	}
	if policy.NewTable != nil {
		p.useTable(policy.NewTable)
	}
	// The pool joins first, so that no change of a verdict is missed.
	for _, m := range p.members {
		m.Backend.join(p)
	}
	p.rebuild()
	return p
}

// lazyTableSize is the maximum number of members for which the first request builds the table, which takes less than a
// millisecond. Many routes never get a request, and a table needs 64 KiB.
const lazyTableSize = 100

// useTable makes the pool select by a hash table.
func (p *Pool) useTable(table func([]balance.Member) *balance.Table) {
	p.table = sync.OnceValue(func() *balance.Table { return table(p.tableMembers()) })
	if len(p.members) > lazyTableSize {
		p.table()
	}
}

// tableMembers returns the members for a table. The key is the backend's address: with its identity, a change of the health check
// would move all clients.
func (p *Pool) tableMembers() []balance.Member {
	members := make([]balance.Member, len(p.members))
	for i, m := range p.members {
		members[i] = balance.Member{Key: balance.Hash([]byte(m.Backend.Address())), Weight: m.Weight}
	}
	return members
}

// Close stops updates by verdicts. Running requests may still use the pool.
func (p *Pool) Close() {
	for _, m := range p.members {
		m.Backend.leave(p)
	}
}

// Members returns the members given to NewPool. The slice must not be changed.
func (p *Pool) Members() []Member { return p.members }

// Balancing returns PoolOptions.Balancing. It must not be changed.
func (p *Pool) Balancing() *resourcev1.LoadBalancing { return p.options.Balancing }

// Preview returns the backend that hash selects, or the first eligible one if the policy uses no hash, without counting a
// selection. If no member is eligible, it returns the first member and false. It returns nil for an empty pool.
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

// HasHealthy reports whether any eligible member is healthy and reachable. Without one, the pool may fail open.
func (p *Pool) HasHealthy() bool { return p.eligible.Load().healthy }

// AcceptsReturning reports whether a client of b, a member, may stay with it. A member of weight 0 keeps its clients. If the pool
// uses avoided or ejected backends for lack of others, their clients stay too.
func (p *Pool) AcceptsReturning(b *Backend) bool {
	t := p.eligible.Load()
	unresponsive := t.unresponsiveEjection(b)
	return (t.failOpen || b.acceptsTraffic()) && (t.usesAvoided || !b.Avoided()) && !t.ejected[b] && (unresponsive == nil || !unresponsive.failed)
}

// rebuild determines the eligible members from the current verdicts.
func (p *Pool) rebuild() {
	p.rebuilding.Lock()
	defer p.rebuilding.Unlock()
	next := &eligible{failOpen: p.mustFailOpen()}
	weights := p.addEligible(next)
	if len(weights) == 0 && !next.failOpen && p.options.PanicPercent > 0 { // no healthy member is reachable, and an unhealthy one may have returned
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
		p.breaker.lockAndGrantWaiting() // another backend may have room
	}
}

// addEligible adds the eligible members to t and returns their weights.
func (p *Pool) addEligible(t *eligible) (weights []uint32) {
	t.ejected = p.ejectedMembers(t.failOpen)
	for _, m := range p.members {
		if m.inRotation() && (t.failOpen || m.Backend.acceptsTraffic()) && (t.usesAvoided || !m.Backend.Avoided()) && !t.ejected[m.Backend] {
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
