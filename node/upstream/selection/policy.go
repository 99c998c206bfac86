// Package selection selects the backend for each attempt of a request: by the client's sticky cookie, the weights of a split, the
// hash of a part of the request, and the route's pool. It holds the request's permit of a circuit breaker.
//
// A [Policy] belongs to a route, a [Selection] to a request, and [Cookies] to a node. Which backends of a pool are healthy, and how a
// pool balances them, is the business of package upstream; whether a request is tried again, that of package forward.
//
// Order of calls for a request: Begin; First, and Wait if that returns ErrBusy; then Attempt, and Retry for each further attempt; End.
package selection

import (
	"net/netip"
	"slices"

	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/balance"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Policy holds how a route selects backends. Its requests share it. It does not change once there are any.
type Policy struct {
	pool   *upstream.Pool
	split  *split  // nil: all requests go to pool
	hash   *hash   // nil: the pool gets no hash
	sticky *sticky // nil: clients have no sticky cookie
}

// New returns the policy of a route. s may be nil.
func New(s *resourcev1.Sticky, pool *upstream.Pool) Policy {
	return Policy{pool: pool, hash: newHash(pool.Balancing()), sticky: newSticky(s, pool)}
}

// Inherit continues the counters of before, the policy of the same route until now. Call it before p has a request.
func (p *Policy) Inherit(before *Policy) { p.split.inherit(before.split) }

// Balancing returns how a backend is selected from each of the route's pools; nil: round robin.
func (p *Policy) Balancing() *resourcev1.LoadBalancing { return p.pool.Balancing() }

// StickyCookie returns the name of the route's sticky cookie; empty: there is none.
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

// PoolOf returns the route's pool that contains b and accepts b's returning clients; nil: there is none.
func (p *Policy) PoolOf(b *upstream.Backend) *upstream.Pool {
	for _, pool := range p.EachPool {
		if slices.ContainsFunc(pool.Members(), func(m upstream.Member) bool { return m.Backend == b }) && pool.AcceptsReturning(b) {
			return pool
		}
	}
	return nil
}

// hash is the part of a request that selects its backend.
type hash struct {
	on   resourcev1.HashOn
	name string // of the header field, in lower case, or of the cookie
}

func newHash(l *resourcev1.LoadBalancing) *hash {
	if l.GetHashOn() == resourcev1.HashOn_HASH_ON_UNSPECIFIED {
		return nil
	}
	return &hash{on: l.GetHashOn(), name: l.GetHashName()}
}

// of returns the hash of a request, which is the same on every node. Requests without the header field or cookie are hashed by the
// client's address: together they would all go to one backend.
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
