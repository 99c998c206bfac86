package upstream

import (
	"container/list"
	"slices"
	"sync"
	"time"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// breaker limits a pool's concurrent requests, in total and per backend. It is nil for a pool without limits.
type breaker struct {
	ownLimits  limits
	number     uint64 // creation order among the breakers that share a load
	maxPending int
	timeout    time.Duration
	backends   []string // configured addresses, with cluster scope; guarded by load.mu
	*load

	// Guarded by load.mu.
	waiting   list.List // holds *Waiter values
	saturated saturated
}

// limits are concurrency limits. Zero means unlimited.
type limits struct {
	requests, connections int
	cluster               bool // use load.shares instead of these limits
}

// load counts a pool's in-flight and queued requests. When a pool is replaced, the new pool with the same name
// inherits the load.
type load struct {
	// mu guards the fields below. Nothing blocks while it is held.
	mu           sync.Mutex
	breakers     uint64
	newest       uint64 // number of the breaker whose limits apply
	limits       limits
	requests     int
	connections  map[string]int // keyed by address, to survive health check changes; no zero entries
	releases     uint64         // number of permits released
	lastReleased *Backend       // the backend of the last released permit
	queues       []*Pool        // pools with waiting requests, in any order
	pending      int
	shares       map[string]int // this node's shares of limits with cluster scope
	admitted     uint64
	arrivals     uint64
	refused      uint64
	expired      uint64
}

// saturated caches the result that all eligible backends were at capacity. releases is the value of
// load.releases at that time.
type saturated struct {
	eligible *eligible
	releases uint64
}

// newBreaker returns a breaker that inherits the load from the previous pool, which may be nil.
func newBreaker(c *resourcev1.CircuitBreaker, before *Pool) *breaker {
	if c.GetMaxConnections() == 0 && c.GetMaxRequests() == 0 {
		return nil
	}
	b := &breaker{
		ownLimits: limits{
			requests: int(c.GetMaxRequests()), connections: int(c.GetMaxConnections()),
			cluster: c.GetScope() == resourcev1.RateScope_RATE_SCOPE_CLUSTER,
		},
		maxPending: int(c.GetMaxPending()), timeout: c.GetPendingTimeout().AsDuration(),
	}
	if before != nil && before.breaker != nil {
		b.load = before.breaker.load
	} else {
		b.load = &load{connections: make(map[string]int)}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.breakers++
	b.number = b.breakers
	return b
}

// lock acquires mu on behalf of a request. The first request on a new pool activates that pool's limits. They
// also apply to requests queued on an older pool, which then benefit from raised limits instead of timing out.
func (b *breaker) lock() {
	b.mu.Lock()
	if b.number > b.newest {
		b.newest, b.limits = b.number, b.ownLimits
		b.dropRemovedShares()
		b.releases += 2 // invalidates saturated
		b.grantWaiting()
	}
}

// HasCircuitBreaker reports whether the pool has limits. If so, use Acquire instead of Select.
func (p *Pool) HasCircuitBreaker() bool { return p.breaker != nil }

// Permit authorizes one request to a backend in a pool with a circuit breaker. The zero value authorizes
// nothing. It does not reference the pool, because a tunnel may hold it for days.
type Permit struct {
	load    *load
	backend *Backend
}

// Backend returns the permit's backend, or nil for the zero Permit.
func (p Permit) Backend() *Backend { return p.backend }

// Acquire selects a backend like Select and returns a permit for it, without blocking. The beside argument is
// the request's current permit, if any; if it is from the same pool, the new permit counts only toward the
// per-backend limit. full reports whether backends are eligible but at their limits. The caller must release
// the permit.
func (p *Pool) Acquire(hash uint64, tried []*Backend, beside Permit) (permit Permit, full bool) {
	b := p.breaker
	b.lock()
	defer b.mu.Unlock()
	if beside.load != b.load && b.waiting.Len() > 0 {
		return Permit{}, p.HasEligible() // waiting requests go first
	}
	return p.tryAcquire(hash, tried, beside)
}

// AcquireFor returns a permit for a specific pool member, or sets full if a circuit breaker limit has been
// reached. It bypasses the queue: if queued requests could use this backend, they would already have a permit.
func (p *Pool) AcquireFor(at *Backend) (permit Permit, full bool) {
	b := p.breaker
	b.lock()
	defer b.mu.Unlock()
	if b.atMaxRequests() || b.atMaxConnections(at) {
		return Permit{}, true
	}
	return b.newPermit(at, Permit{}), false
}

// CountRefused counts a request that was rejected without queueing.
func (p *Pool) CountRefused() {
	b := p.breaker
	b.mu.Lock()
	defer b.mu.Unlock()
	b.refused++
}

// tryAcquire implements Acquire. It and the functions below must be called with mu held.
func (p *Pool) tryAcquire(hash uint64, tried []*Backend, beside Permit) (permit Permit, full bool) {
	b := p.breaker
	if beside.load != b.load && b.atMaxRequests() {
		return Permit{}, p.HasEligible()
	}
	if at := p.selectWithRoom(hash, tried); at != nil {
		return b.newPermit(at, beside), false
	}
	untried := func(at *Backend) bool { return !slices.Contains(tried, at) }
	return Permit{}, slices.ContainsFunc(p.eligible.Load().backends, untried)
}

// selectWithRoom selects a backend that is below its concurrency limit. If all backends are at the limit, it
// caches that result until a permit is released, and then checks only that permit's backend. Otherwise every
// request would scan all backends at peak load.
func (p *Pool) selectWithRoom(hash uint64, tried []*Backend) *Backend {
	b, t := p.breaker, p.eligible.Load()
	if b.saturated.eligible == t {
		switch since := b.releases - b.saturated.releases; {
		case since == 0:
			return nil
		case since == 1 && b.lastReleased.endpoint == nil && slices.Contains(t.backends, b.lastReleased):
			if b.atMaxConnections(b.lastReleased) {
				b.saturated.releases = b.releases
				return nil
			}
			if slices.Contains(tried, b.lastReleased) {
				return nil
			}
			return b.lastReleased
		}
	}
	selected := p.selectBackend(hash, tried, b)
	if selected == nil && len(tried) == 0 {
		b.saturated = saturated{t, b.releases}
	}
	return selected
}

func (b *breaker) newPermit(at *Backend, beside Permit) Permit {
	if beside.load != b.load {
		b.requests++
		b.admitted++
	}
	b.connections[at.address]++
	return Permit{b.load, at}
}

// atMaxRequests reports whether the pool has reached its request limit.
func (l *load) atMaxRequests() bool { return l.reached(l.limits.requests, allBackends, l.requests) }

// atMaxConnections reports whether the backend has reached its max_connections limit.
func (l *load) atMaxConnections(at *Backend) bool {
	return l.limits.connections > 0 && l.reached(l.limits.connections, at.address, l.connections[at.address])
}

func (l *load) reached(limit int, key string, inFlight int) bool {
	if limit > 0 && l.limits.cluster {
		return inFlight >= l.shares[key]
	}
	return limit > 0 && inFlight >= limit
}

// Release releases the permit. keep is another permit that the request retains, or zero. Releasing the zero
// Permit does nothing.
func (p Permit) Release(keep Permit) {
	if p.load == nil || p == keep {
		return
	}
	l := p.load
	l.mu.Lock()
	defer l.mu.Unlock()
	if l != keep.load {
		l.requests--
	}
	if l.connections[p.backend.address]--; l.connections[p.backend.address] == 0 {
		delete(l.connections, p.backend.address)
	}
	l.releases++
	l.lastReleased = p.backend
	l.grantWaiting()
}

// Occupancy is a snapshot of a circuit breaker's load.
type Occupancy struct {
	// Requests counts permit holders, including tunnels, and Pending counts queued requests.
	Requests, Pending int
	// Share is this node's share of max_requests, if ClusterScope is set.
	Share        int
	ClusterScope bool
	// Refused counts requests rejected immediately, and Expired those that timed out in the queue.
	Refused, Expired uint64
}

// Occupancy returns the current load. The pool must have a circuit breaker.
func (p *Pool) Occupancy() Occupancy {
	l := p.breaker.load
	l.mu.Lock()
	defer l.mu.Unlock()
	o := Occupancy{Requests: l.requests, Pending: l.pending, Refused: l.refused, Expired: l.expired}
	if own := p.breaker.ownLimits; own.cluster && own.requests > 0 {
		o.Share, o.ClusterScope = l.shares[allBackends], true
	}
	return o
}
