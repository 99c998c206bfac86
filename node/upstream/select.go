package upstream

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/upstream/balance"
)

// eligible holds the pool members that currently receive requests, and the load balancing policy's state for
// them.
type eligible struct {
	backends     []*Backend
	selector     balance.Selector      // indexes backends; nil with hash policies
	byMember     []*Backend            // for hash policies, indexed like Pool.members; nil if ineligible
	slowStart    *slowStart            // nil if no backend is ramping up
	shares       *balance.Weighted     // non-nil only with slowStart
	hashed       []hashedEndpoints     // parallel to byMember; nil unless a member has endpoints
	standby      []*Backend            // usable but not preferred, best first; for retries
	excluded     map[*Backend]bool     // ejected by outlier detection, or a member on standby
	excludedKeys map[*Backend][]uint64 // sorted keys of the endpoints on standby, by member
	unresponsive []*ejection           // ejections of unresponsive members
	usesAvoided  bool                  // backends includes avoided members as a last resort
	failOpen     bool                  // verdicts are ignored
	healthy      bool                  // backends includes a healthy, reachable member
	hasCanary    bool                  // backends includes a canary
	large        bool                  // rebuilds are coalesced
	fallbacks    atomic.Uint64         // number of fallback selections
}

// hashedEndpoints holds a member's endpoints for a hash policy.
type hashedEndpoints struct {
	list     *endpointList // nil if the member has no endpoints
	eligible []bool        // parallel to list.backends
}

func (t *eligible) exclude(b *Backend) {
	if t.excluded == nil {
		t.excluded = make(map[*Backend]bool)
	}
	t.excluded[b] = true
}

// excludeEndpoints excludes the member's endpoints that have the given keys, which must be sorted. It uses a
// sorted slice because a map with thousands of entries would be too slow to build.
func (t *eligible) excludeEndpoints(member *Backend, keys []uint64) {
	if t.excludedKeys == nil {
		t.excludedKeys = make(map[*Backend][]uint64)
	}
	if other := t.excludedKeys[member]; other != nil { // a config may list a backend twice
		keys = append(keys, other...)
		slices.Sort(keys)
	}
	t.excludedKeys[member] = keys
}

func (t *eligible) excludes(b *Backend) bool {
	if e := b.endpoint; e != nil {
		if _, found := slices.BinarySearch(t.excludedKeys[e.parent], e.key); found {
			return true
		}
	}
	return t.excluded[b]
}

// prepare initializes the load balancing policy's state for the eligible backends in t.
func (p *Pool) prepare(t *eligible, chosen []candidate, lists []*endpointList) {
	t.hasCanary = lists != nil && slices.ContainsFunc(t.backends, (*Backend).IsCanary)
	if p.table != nil {
		t.byMember = make([]*Backend, len(p.members))
		if lists != nil {
			t.hashed = make([]hashedEndpoints, len(p.members))
		}
		for i, l := range lists {
			if l != nil && len(l.backends) > 0 {
				t.hashed[i] = hashedEndpoints{l, make([]bool, len(l.backends))}
				l.table() // build it now, off the request path
			}
		}
		for _, c := range chosen {
			if t.byMember[c.member] = p.members[c.member].Backend; c.index >= 0 {
				t.hashed[c.member].eligible[c.index] = true
			}
		}
		return // no slow start: it would remap clients of every backend
	}
	weights := p.weightsOf(chosen)
	var previous balance.Selector
	if before := p.eligible.Load(); before != nil {
		previous = before.selector
	}
	candidates := balance.Candidates{Weights: weights, Load: t, Random: p.options.Random}
	// Policies that compare load would starve a canary, or flood it if it fails fast.
	if t.hasCanary && slices.ContainsFunc(t.backends, func(b *Backend) bool { return !b.IsCanary() }) {
		t.selector = balance.ByWeight(candidates, previous)
		return
	}
	t.selector = p.policy.New(candidates, previous)
	if p.options.SlowStart > 0 {
		if t.slowStart = newSlowStart(t.backends, p.options.SlowStart); t.slowStart != nil {
			t.shares = balance.NewWeighted(weights)
		}
	}
}

const (
	// rehashes is the maximum number of times a key is rehashed to avoid an ineligible backend before the
	// fallback is used.
	rehashes = 32
	// slowStartDraws and fullDraws are the numbers of extra selection attempts allowed when the selected backend
	// is in slow start or at its connection limit, respectively.
	slowStartDraws = 4
	fullDraws      = 4
)

// Select returns an eligible backend that is not in tried, or nil. hash identifies the client and is used
// only by hash policies. Select does not allocate or lock.
func (p *Pool) Select(hash uint64, tried []*Backend) *Backend {
	return p.selectBackend(hash, tried, nil)
}

// selectBackend implements Select. If bounds is non-nil, it skips backends at their limit, and the caller
// holds bounds.mu.
func (p *Pool) selectBackend(hash uint64, tried []*Backend, bounds *breaker) *Backend {
	t := p.eligible.Load()
	if len(t.backends) == 0 {
		return nil
	}
	if len(t.unresponsive) > 0 && len(tried) == 0 {
		if b := p.trial(t, hash, bounds); b != nil {
			return b
		}
	}
	draws := len(tried) + 1
	if t.byMember != nil {
		draws += rehashes
	}
	var roll float64
	starting := t.slowStart.active()
	if starting != nil {
		draws, roll = draws+slowStartDraws, fraction(p.options.Random())
	}
	if bounds != nil {
		draws += fullDraws
	}
	for n := range draws {
		b := p.next(t, hash, n)
		if b != nil && !slices.Contains(tried, b) && (bounds == nil || !bounds.atMaxConnections(b)) &&
			(starting == nil || starting.admits(b, roll)) {
			return b
		}
	}
	return p.fallback(t, hash, tried, bounds, starting, roll)
}

// fallback scans for a usable backend when the policy keeps picking backends that were already tried, are at
// their connection limit or are in slow start. To spread the load, the scan starts at a rotating or hash-derived
// position. If all usable backends are in slow start, fallback picks by weight.
func (p *Pool) fallback(t *eligible, hash uint64, tried []*Backend, bounds *breaker, starting *slowStart, roll float64) *Backend {
	start, n := hash, uint64(len(t.backends))
	if t.byMember == nil {
		start = t.fallbacks.Add(1)
	}
	var spare *Backend
	for i := range n {
		b := t.backends[(start%n+i)%n]
		switch {
		case slices.Contains(tried, b), bounds != nil && bounds.atMaxConnections(b):
		case starting == nil || starting.admits(b, roll):
			return b
		case spare == nil:
			spare = b
		}
	}
	if spare == nil && len(tried) > 0 {
		return t.standbyFor(tried, bounds)
	}
	if spare != nil && len(tried) == 0 {
		for range fullDraws {
			if b := t.backends[t.shares.Pick(p.options.Random())]; bounds == nil || !bounds.atMaxConnections(b) {
				return b
			}
		}
	}
	return spare
}

// next returns the policy's n-th choice, or nil if that member is ineligible.
func (p *Pool) next(t *eligible, hash uint64, n int) *Backend {
	if t.byMember != nil {
		hash = balance.Rehash(hash, n)
		i := p.table().At(hash)
		if t.hashed == nil || t.hashed[i].list == nil {
			return t.byMember[i]
		}
		if h, j := &t.hashed[i], t.hashed[i].list.table().At(hash); h.eligible[j] {
			return h.list.backends[j]
		}
		return nil
	}
	return t.backends[t.selector.Next()]
}

// home returns the backend that hash would select if all backends were eligible.
func (p *Pool) home(t *eligible, hash uint64) *Backend {
	i := p.table().At(hash)
	if t.hashed == nil || t.hashed[i].list == nil {
		return p.members[i].Backend
	}
	list := t.hashed[i].list
	return list.backends[list.table().At(hash)]
}

// standbyFor returns a standby backend for a request that has failed on every eligible backend, or nil. Without
// a health check, this is the only way in which a backup backend is selected.
func (t *eligible) standbyFor(tried []*Backend, bounds *breaker) *Backend {
	if slices.ContainsFunc(t.backends, func(b *Backend) bool { return !slices.Contains(tried, b) }) {
		return nil // the others are merely full
	}
	for _, b := range t.standby {
		if !slices.Contains(tried, b) && (bounds == nil || !bounds.atMaxConnections(b)) {
			return b
		}
	}
	return nil
}

// HasCanary reports whether the new members of a running deploy receive requests.
func (p *Pool) HasCanary() bool { return p.eligible.Load().hasCanary }

// OtherVersion returns a usable endpoint of b's service that is a canary if b is not, and the reverse.
// It returns nil if there is none.
func (p *Pool) OtherVersion(b *Backend) *Backend {
	t := p.eligible.Load()
	for _, list := range [...][]*Backend{t.standby, t.backends} {
		start := p.options.Random()
		for i := range uint64(len(list)) {
			other := list[(start+i)%uint64(len(list))]
			if other.Configured() == b.Configured() && other.IsCanary() != b.IsCanary() {
				return other
			}
		}
	}
	return nil
}

// InFlight implements balance.Load.
func (t *eligible) InFlight(i int) int { return t.backends[i].InFlight() }

// Cost implements balance.Load.
func (t *eligible) Cost(i int) float64 { return t.backends[i].expectedLatency() }

// MeasuresLatency reports whether the policy needs ObserveLatency.
func (p *Pool) MeasuresLatency() bool { return p.policy.MeasuresLatency }

// failureCost is the minimum latency recorded for a failure, so that a backend that fails fast does not look
// fastest.
const failureCost = time.Second

// ObserveLatency records b's time to the response head or to failure.
func (p *Pool) ObserveLatency(b *Backend, took time.Duration, failed bool) {
	if failed {
		took = max(took, failureCost)
	}
	b.latency.Observe(time.Since(b.registry.sweeper.begin), took)
}

// expectedLatency returns the expected latency of a new request in seconds. The registry's coarse clock
// suffices, since measurements decay over ten seconds.
func (b *Backend) expectedLatency() float64 {
	return b.latency.Cost(time.Duration(b.conns.clock.now.Load()), b.InFlight())
}
