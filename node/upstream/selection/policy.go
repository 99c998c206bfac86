// Package selection picks the backend for each attempt of a request, using the sticky cookie, traffic split,
// request hash and the route's pool. It also holds the request's circuit breaker permit.
//
// A [Policy] belongs to a route, a [Selection] to a request, and [Cookies] to a node. Package upstream
// handles health and load balancing; package proxy decides on retries.
//
// For each request, call Begin, then First (and Queue and Wait on ErrBusy), then Attempt. Call Retry and
// Attempt for each retry, and finally End.
package selection

import (
	"net/netip"
	"slices"

	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/balance"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Policy is a route's backend selection config. It is immutable once the route serves requests.
type Policy struct {
	pool   *upstream.Pool
	split  *split  // nil without a traffic split
	hash   *hash   // nil unless the pool hashes
	sticky *sticky // nil without sticky sessions
}

// New returns a route's policy. s may be nil.
func New(s *resourcev1.Sticky, pool *upstream.Pool) Policy {
	return Policy{pool: pool, hash: newHash(pool.Balancing()), sticky: newSticky(s, pool)}
}

// Inherit carries over the counters from the route's previous policy. Call it before p is used.
func (p *Policy) Inherit(before *Policy) { p.split.inherit(before.split) }

// Balancing returns the load balancing config of the route's pools, or nil for round robin.
func (p *Policy) Balancing() *resourcev1.LoadBalancing { return p.pool.Balancing() }

// StickyCookie returns the name of the route's sticky cookie, or "".
func (p *Policy) StickyCookie() string {
	if p.sticky == nil {
		return ""
	}
	return p.sticky.name
}

// Bounded reports whether any of the route's pools has a circuit breaker.
func (p *Policy) Bounded() bool {
	for _, pool := range p.EachPool {
		if pool.HasCircuitBreaker() {
			return true
		}
	}
	return false
}

// PoolOf returns the route's pool that contains b and in which b accepts sticky sessions, or nil if there is no
// such pool.
func (p *Policy) PoolOf(b *upstream.Backend) *upstream.Pool {
	for _, pool := range p.EachPool {
		if slices.ContainsFunc(pool.Members(), func(m upstream.Member) bool { return m.Backend == b.Configured() }) &&
			pool.AcceptsReturning(b) {
			return pool
		}
	}
	return nil
}

// hash specifies the request attribute to hash.
type hash struct {
	on   resourcev1.HashOn
	name string // cookie name or lower-case header name
}

func newHash(l *resourcev1.LoadBalancing) *hash {
	if l.GetHashOn() == resourcev1.HashOn_HASH_ON_UNSPECIFIED {
		return nil
	}
	return &hash{on: l.GetHashOn(), name: l.GetHashName()}
}

// of returns a request's hash, which is the same on every node. Requests without the header or cookie are
// hashed by client address, or they would all go to one backend.
func (h *hash) of(r *http1.Request, path []byte, client netip.Addr) uint64 {
	if h == nil {
		return 0
	}
	switch h.on {
	case resourcev1.HashOn_HASH_ON_HEADER:
		if value := r.EndToEnd(h.name); len(value) > 0 {
			return balance.Hash(value)
		}
	case resourcev1.HashOn_HASH_ON_COOKIE:
		if value := cookie(r, h.name); len(value) > 0 {
			return balance.Hash(value)
		}
	case resourcev1.HashOn_HASH_ON_PATH:
		return balance.Hash(path)
	}
	address := client.Unmap().As16()
	return balance.Hash(address[:])
}
