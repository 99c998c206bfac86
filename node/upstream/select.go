package upstream

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/upstream/balance"
)

// eligible is the set of members that get requests, with the state of the policy.
type eligible struct {
	backends     []*Backend
	selector     balance.Selector  // of backends; nil with hash policies
	byMember     []*Backend        // with hash policies, by position in the pool; nil: not eligible
	slowStart    *slowStart        // nil: all backends get their full share
	shares       *balance.Weighted // with slowStart
	ejected      map[*Backend]bool // by outlier detection
	unresponsive []*ejection       // ejections of unresponsive members
	usesAvoided  bool              // backends includes avoided ones, because there are no others
	failOpen     bool              // verdicts are ignored
	healthy      bool              // backends includes one that is healthy and reachable
	fallbacks    atomic.Uint64     // selections that the policy could not make
}

// prepare creates the state of the policy.
func (p *Pool) prepare(t *eligible, weights []uint32) {
	if p.table != nil {
		t.byMember = make([]*Backend, len(p.members))
		rest := t.backends // in the order of the members
		for i, m := range p.members {
			if len(rest) > 0 && rest[0] == m.Backend {
				t.byMember[i], rest = m.Backend, rest[1:]
			}
		}
		return // without slow start: it would move the clients of all backends
	}
	var previous balance.Selector
	if before := p.eligible.Load(); before != nil {
		previous = before.selector
	}
	t.selector = p.policy.New(balance.Candidates{Weights: weights, Load: t, Random: p.options.Random}, previous)
	if p.options.SlowStart > 0 {
		if t.slowStart = newSlowStart(t.backends, p.options.SlowStart); t.slowStart != nil {
			t.shares = balance.NewWeighted(weights)
		}
	}
}

const (
	// rehashes is how often a hash is hashed again if its backend is not eligible, before fallback is used.
	rehashes = 32
	// slowStartDraws and fullDraws are how many more selections the policy makes if a backend is in its slow start or is full.
	slowStartDraws = 4
	fullDraws      = 4
)

// Select returns the backend for the next request: an eligible one that is not in tried, the backends on which this request has
// failed. hash identifies the client where the policy uses a hash; other policies ignore it. Select returns nil if there is no
// such backend. It allocates nothing and takes no lock.
func (p *Pool) Select(hash uint64, tried []*Backend) *Backend {
	return p.selectBackend(hash, tried, nil)
}

// selectBackend is Select among the backends below the limit of bounds, whose lock is held. bounds nil: no limit.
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
	var luck float64
	starting := t.slowStart.active()
	if starting != nil {
		draws, luck = draws+slowStartDraws, fraction(p.options.Random())
	}
	if bounds != nil {
		draws += fullDraws
	}
	for n := range draws {
		b := p.next(t, hash, n)
		if b != nil && !slices.Contains(tried, b) && (bounds == nil || !bounds.atMaxConnections(b)) && (starting == nil || starting.admits(b, luck)) {
			return b
		}
	}
	return p.fallback(t, hash, tried, bounds, starting, luck)
}

// fallback is used when the policy keeps selecting a backend that has failed, is full or is in its slow start. It returns the
// next usable backend, beginning at a position that moves, so that the requests of a failed backend are spread over all others.
// With hash policies the position depends only on the hash. If all usable backends are in their slow start, they share the
// requests by weight.
func (p *Pool) fallback(t *eligible, hash uint64, tried []*Backend, bounds *breaker, starting *slowStart, luck float64) *Backend {
	start, n := hash, uint64(len(t.backends))
	if t.byMember == nil {
		start = t.fallbacks.Add(1)
	}
	var spare *Backend
	for i := range n {
		b := t.backends[(start%n+i)%n]
		switch {
		case slices.Contains(tried, b), bounds != nil && bounds.atMaxConnections(b):
		case starting == nil || starting.admits(b, luck):
			return b
		case spare == nil:
			spare = b
		}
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

// next returns the n-th choice of the policy; nil: that member is not eligible.
func (p *Pool) next(t *eligible, hash uint64, n int) *Backend {
	if t.byMember != nil {
		return t.byMember[p.table().At(balance.Rehash(hash, n))]
	}
	return t.backends[t.selector.Next()]
}

// InFlight implements balance.Load.
func (t *eligible) InFlight(i int) int { return t.backends[i].InFlight() }

// Cost implements balance.Load.
func (t *eligible) Cost(i int) float64 { return t.backends[i].expectedLatency() }

// MeasuresLatency reports whether the policy needs ObserveLatency.
func (p *Pool) MeasuresLatency() bool { return p.policy.MeasuresLatency }

// failureCost is the minimum latency recorded for a failed attempt, so that a backend that fails at once does not look like the
// fastest.
const failureCost = time.Second

// ObserveLatency records how long b took to send a response head, or to fail.
func (p *Pool) ObserveLatency(b *Backend, took time.Duration, failed bool) {
	if failed {
		took = max(took, failureCost)
	}
	b.latency.Observe(time.Since(b.registry.sweeper.begin), took)
}

// expectedLatency returns the expected latency of one more request, in seconds. The registry's clock is up to a second late,
// which is exact enough: measurements fade over ten seconds.
func (b *Backend) expectedLatency() float64 {
	return b.latency.Cost(time.Duration(b.conns.clock.now.Load()), b.InFlight())
}
