package selection

import (
	"context"
	"errors"
	"net/netip"

	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/http1"
)

var (
	// ErrNoBackend means that none of the route's pools has an eligible backend.
	ErrNoBackend = errors.New("no backend is eligible")
	// ErrBusy means that all eligible backends are at their circuit breaker limits. The request may Wait.
	ErrBusy = errors.New("all backends are busy")
)

// Selection selects the backends for one request. It is not safe for concurrent use.
type Selection struct {
	policy  *Policy
	request *http1.Request
	path    []byte
	client  netip.Addr

	Target
	permit, next upstream.Permit     // for the current and next attempt; zero if not needed
	full         bool                // the last selection found eligible backends but no permit
	tried        []*upstream.Backend // one per attempt

	// named is the backend that can serve the request without a new sticky cookie being set.
	named *upstream.Backend
	// returns is set if the client's sticky backend is at its circuit breaker limit. The client then keeps its
	// cookie, regardless of which backend responds.
	returns bool
	// sticky is set if the client's cookie selected the backend. pinned is set if the request must not fall back
	// to another endpoint when connecting stalls.
	sticky, pinned bool
	// block is scratch space for the cookie cipher, whose arguments escape.
	block token
}

// Target identifies the pool and the traffic split part from which a backend was selected.
type Target struct {
	Pool *upstream.Pool
	part *part // nil without a split or before selection
}

// Begin prepares s for a request. path is normalized, and client is the address to hash.
func (s *Selection) Begin(p *Policy, r *http1.Request, path []byte, client netip.Addr) {
	s.policy, s.request, s.path, s.client = p, r, path, client
}

// First selects the backend for the first attempt: the sticky backend, if any, or the pool's choice. If the
// sticky backend is at its circuit breaker limit, another backend serves this request only. The error is
// ErrNoBackend or ErrBusy, or upstream.ErrFull if the sticky backend is at its limit and there is no
// alternative.
func (s *Selection) First(c *Cookies) (*upstream.Backend, error) {
	own, sticky := s.home(c)
	if sticky {
		s.sticky = true
		s.use(own.pool)
		if s.admit(own.pool, own.backend) {
			if !own.outdated {
				s.named = own.backend
			}
			return own.backend, nil
		}
		s.returns = true
	}
	b := s.choose(nil)
	switch {
	case b == nil && s.full:
		return nil, ErrBusy
	case b == nil && sticky:
		own.pool.CountRefused()
		return nil, upstream.ErrFull
	case b == nil:
		return nil, ErrNoBackend
	}
	s.settle(b)
	return b, nil
}

func (s *Selection) settle(b *upstream.Backend) {
	if s.returns {
		s.named = b
	}
}

// Queue adds the request to the wait queue of a pool that is at its circuit breaker limit. It returns
// upstream.ErrFull if the queue is full.
func (s *Selection) Queue() (*upstream.Waiter, error) { return s.Pool.Queue(s.hash()) }

// Wait waits for a circuit breaker permit. It fails with ErrNoBackend, upstream.ErrPendingTimeout or ctx.Err().
func (s *Selection) Wait(ctx context.Context, w *upstream.Waiter) (b *upstream.Backend, err error) {
	if s.next, err = w.Wait(ctx); err != nil {
		return nil, err
	}
	if b = s.next.Backend(); b == nil {
		return nil, ErrNoBackend
	}
	s.settle(b)
	return b, nil
}

// Choose selects the pool member b for a client that is pinned to b. It reports false if b is at capacity.
func (s *Selection) Choose(p *upstream.Pool, b *upstream.Backend, c *Cookies) bool {
	if !s.admit(p, b) {
		return false
	}
	s.pinned = true
	s.use(p)
	if own, sticky := s.home(c); sticky && own.backend == b && !own.outdated {
		s.named = b
	}
	return true
}

// Attempt starts an attempt on b, the most recently selected backend. If selecting b acquired a new circuit
// breaker permit, the previous permit is released.
func (s *Selection) Attempt(b *upstream.Backend) {
	if s.next.Backend() != nil {
		s.permit.Release(s.next)
		s.permit, s.next = s.next, upstream.Permit{}
	}
	s.tried = append(s.tried, b)
}

// Open opens a connection for the current attempt. The request may fall back once to another address of the
// backend's host name; see [upstream.Pool.OpenWithFallback]. The attempt is then attributed to the connection's
// backend, and the original endpoint does not count as tried. A sticky client keeps its cookie, since a stalled
// connection attempt is not a failure.
func (s *Selection) Open(ctx context.Context, open upstream.OpenFunc, as upstream.Identity) (*upstream.Conn, error) {
	current := &s.tried[len(s.tried)-1]
	if s.pinned {
		return open(*current, ctx, as)
	}
	c, err := s.Pool.OpenWithFallback(ctx, *current, s.tried, s.sticky || s.policy.hash != nil, open, as)
	if err == nil && c.Backend() != *current {
		if s.named == *current || s.sticky && len(s.tried) == 1 {
			s.named = c.Backend()
		}
		*current, s.pinned = c.Backend(), true
	}
	return c, err
}

// Retry selects an untried backend. If all backends have been tried and repeat is set, it selects a previously
// tried backend, preferably not the most recent.
func (s *Selection) Retry(repeat bool) *upstream.Backend {
	if b := s.choose(s.tried); b != nil || !repeat {
		return b
	}
	last := s.tried[len(s.tried)-1:]
	if b := s.choose(last); b != nil {
		return b
	}
	return last[0]
}

// OtherVersion selects an endpoint of the other version in a deploy, or returns nil. A sticky client
// keeps its cookie.
func (s *Selection) OtherVersion(b *upstream.Backend) *upstream.Backend {
	other := s.Pool.OtherVersion(b)
	if other == nil || !s.admit(s.Pool, other) {
		return nil
	}
	if s.named == b {
		s.named = other
	}
	return other
}

// Cancel undoes a call to Retry or OtherVersion whose attempt was abandoned.
// before is the Target from before that call.
func (s *Selection) Cancel(before Target) {
	s.releaseNext()
	s.Target = before
}

func (s *Selection) releaseNext() {
	s.next.Release(s.permit)
	s.next = upstream.Permit{}
}

// Permit returns the current attempt's permit. A tunnel that outlives the request takes it over with
// HandOver.
func (s *Selection) Permit() upstream.Permit { return s.permit }

// HandOver transfers responsibility for releasing the permit to the caller.
func (s *Selection) HandOver() { s.permit = upstream.Permit{} }

// End releases all permits and resets s. It may be called without Begin.
func (s *Selection) End() {
	if s.permit.Backend() != nil || s.next.Backend() != nil {
		s.releaseNext()
		s.permit.Release(upstream.Permit{})
	}
	clear(s.tried)
	s.tried = s.tried[:0]
	s.policy, s.request, s.path, s.Target, s.named, s.returns = nil, nil, nil, Target{}, nil, false
	s.permit, s.next, s.full, s.sticky, s.pinned = upstream.Permit{}, upstream.Permit{}, false, false, false
}

// Preview returns the backend that First would select, without side effects, or nil if there is none.
// eligible reports whether b is eligible, and sticky whether the client's cookie chose it.
func (s *Selection) Preview(c *Cookies) (b *upstream.Backend, eligible, sticky bool) {
	if own, sticky := s.home(c); sticky {
		s.use(own.pool)
		return own.backend, true, true
	}
	b, eligible = s.preview()
	return b, eligible, false
}

func (s *Selection) preview() (b *upstream.Backend, eligible bool) {
	split := s.policy.split
	if split == nil {
		return s.policy.pool.Preview(s.hash())
	}
	hash := s.hash()
	if s.part == nil {
		if s.part = split.partAt(s.policy.point(hash, split.selections.Load()+1)); s.part == nil {
			return nil, false
		}
	}
	return s.part.pool.Preview(hash)
}

// SelectPart selects the traffic split entry for the request before First is called. It returns the 1-based
// index of the entry, as PartIndex does.
func (s *Selection) SelectPart(c *Cookies) int {
	if split := s.policy.split; split != nil && s.part == nil {
		if own, sticky := s.home(c); sticky {
			s.use(own.pool)
		} else {
			s.part = split.partAt(s.policy.point(s.hash(), split.selections.Add(1)))
		}
	}
	return s.PartIndex()
}

// UsePart selects the split entry with the given 1-based index, as returned by Part for another request to the
// same route.
func (s *Selection) UsePart(number int) {
	if number > 0 {
		s.part = &s.policy.split.parts[number-1]
	}
}

// PartIndex returns the request's 1-based split part, or 0 if there is none.
func (s *Selection) PartIndex() int {
	if s.part == nil {
		return 0
	}
	for i := range s.policy.split.parts {
		if &s.policy.split.parts[i] == s.part {
			return i + 1
		}
	}
	return 0
}

// Count records the response status in the counters of the request's traffic split entry, if any.
func (s *Selection) Count(status int) {
	if s.part != nil {
		s.part.count(status)
	}
}

func (s *Selection) hash() uint64 { return s.policy.hash.of(s.request, s.path, s.client) }

// choose selects a backend not in excluded. It returns nil if there is none or no permit is available. A
// request stays in its split part while that part has a backend for it.
func (s *Selection) choose(excluded []*upstream.Backend) *upstream.Backend {
	hash, split := s.hash(), s.policy.split
	if split == nil {
		s.Pool = s.policy.pool
		return s.chooseFrom(s.Pool, hash, excluded)
	}
	if s.part == nil {
		if s.part = split.partAt(s.policy.point(hash, split.selections.Add(1))); s.part == nil {
			return nil
		}
	}
	s.Pool = s.part.pool
	if b := s.chooseFrom(s.Pool, hash, excluded); b != nil || s.full || s.part.keepsShare {
		return b // overload must not spill over to other parts
	}
	for i := range split.parts {
		p := &split.parts[i]
		if p == s.part || p.weight == 0 {
			continue
		}
		b := s.chooseFrom(p.pool, hash, excluded)
		if b != nil || s.full && len(excluded) == 0 { // a first attempt may queue in the new part; a retry may not
			s.part, s.Pool = p, p.pool
		}
		if b != nil || s.full {
			return b
		}
	}
	return nil
}

// chooseFrom selects a backend of p, with a permit if p has a circuit breaker.
func (s *Selection) chooseFrom(p *upstream.Pool, hash uint64, excluded []*upstream.Backend) *upstream.Backend {
	if !p.HasCircuitBreaker() {
		s.full = false
		return p.Select(hash, excluded)
	}
	s.next, s.full = p.Acquire(hash, excluded, s.permit)
	return s.next.Backend()
}

// admit acquires a circuit breaker permit for b, a member of p. It reports false if b is at capacity.
func (s *Selection) admit(p *upstream.Pool, b *upstream.Backend) bool {
	if !p.HasCircuitBreaker() {
		return true
	}
	s.next, s.full = p.AcquireFor(b)
	return !s.full
}

// use makes p, one of the route's pools, the request's target.
func (s *Selection) use(p *upstream.Pool) {
	s.Pool = p
	if split := s.policy.split; split != nil {
		for i := range split.parts {
			if split.parts[i].pool == p {
				s.part = &split.parts[i]
			}
		}
	}
}
