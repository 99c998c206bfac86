package ratelimit

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// SyncInterval is the interval between a node's quota requests. The node batches its keys into one call per
// owner.
const SyncInterval = 50 * time.Millisecond

const (
	// minBurstIntervals is the minimum number of sync intervals that a full burst lasts, so that a node has quota
	// until its next grant.
	minBurstIntervals = 4
	// A node uses a grant for grantIntervals sync intervals. The key's owner reserves the grant for
	// claimIntervals sync intervals, to allow for RPC latency.
	grantIntervals, claimIntervals = 4, 5
	// maxClaims is the maximum number of nodes that an owner tracks per key. The least recently seen node is
	// evicted.
	maxClaims = 64
)

// shareable returns r with a burst large enough to last until the next quota request.
func (r Rate) shareable() Rate {
	r.Burst = max(r.Burst, uint32((minBurstIntervals*SyncInterval+r.EmissionInterval()-1)/r.EmissionInterval()))
	return r
}

// maxDebt returns how far a key's theoretical arrival time may be ahead of the current time: the burst plus the
// headroom of all other nodes.
func maxDebt(fill int64, nodes int) int64 {
	return fill / 2 * int64(min(max(nodes, 3), 1000)+1) // the upper bound prevents an overflow
}

// QuotaRequest reports a key's usage on one node to the key's owner, and requests quota.
type QuotaRequest struct {
	Key uint64
	// Want is the number of requests that the node expects to allow before its next QuotaRequest.
	Want uint32
	// Used is the number of requests allowed since the previous QuotaRequest.
	Used uint32
	// ResetAfter is the time until the key's full burst is available, according to the last grant. A new
	// owner resumes from this value.
	ResetAfter time.Duration

	at    time.Duration // creation time
	nodes int           // cluster size at creation
}

// Grant is an owner's response to a QuotaRequest. It is valid for four sync intervals.
type Grant struct {
	// Allowed is the number of requests that the node may allow before its next QuotaRequest.
	Allowed uint32
	// ResetAfter is the time until the key's full burst is available.
	ResetAfter time.Duration
}

// claim is one node's share of a key's quota.
type claim struct {
	node    uint64
	at      int64 // time of the last request
	demand  float64
	allowed int64
	credit  float64 // portion of the node's fair share not yet granted
}

// quota is the state of one rate limit key on the node that owns the key.
type quota struct {
	tat    int64 // theoretical arrival time of the next request if all grants are used up
	claims []claim
}

// Allocator divides each key's rate among the nodes that use the key. The sum of all grants stays within the
// Rate. A grant is reserved until the node reports its usage or the claim expires, so nodes need not return
// unused quota. If demand exceeds the rate, nodes receive max-min fair shares: a node's surplus is divided
// among the others. Methods are safe for concurrent use.
type Allocator struct {
	emission, fill int64
	maxKeys        int
	nodes          atomic.Int32 // cluster size

	mu        sync.Mutex // guards the fields below
	quotas    map[uint64]*quota
	lastSweep int64
	used      uint64
}

// NewAllocator returns an allocator that tracks at most the given number of keys.
func NewAllocator(r Rate, keys int) *Allocator {
	r = r.shareable()
	return &Allocator{emission: int64(r.EmissionInterval()), fill: int64(r.Fill()), maxKeys: keys, quotas: make(map[uint64]*quota)}
}

// Allocate grants quota to node, which must be nonzero. It returns false if there is no room for another key;
// each node then enforces its local share of the rate.
func (a *Allocator) Allocate(node uint64, r QuotaRequest, now time.Duration) (Grant, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	k := a.quotas[r.Key]
	if k == nil {
		if len(a.quotas) >= a.maxKeys && !a.sweep(int64(now)) {
			return Grant{}, false
		}
		k = &quota{}
		a.quotas[r.Key] = k
	}
	a.used += uint64(r.Used)
	k.use(a, node, r, int64(now))
	allowed := k.allow(a, node, r, int64(now))
	_, reserved := k.totals()
	return Grant{Allowed: uint32(allowed), ResetAfter: time.Duration(max(0, k.tat-int64(now)-reserved*a.emission))}, true
}

// use records a node's reported usage, and releases the unused part of that node's last grant and all expired
// quota claims.
func (k *quota) use(a *Allocator, node uint64, r QuotaRequest, now int64) {
	used := min(int64(r.Used), 2*a.fill/a.emission)
	for i, c := range k.claims {
		if c.node == node || !c.live(now) {
			k.tat -= c.allowed * a.emission
			k.claims[i].allowed = 0
		}
	}
	k.claims = slices.DeleteFunc(k.claims, func(c claim) bool { return !c.live(now) })
	_, reserved := k.totals()
	// Another node may have owned the key in the meantime.
	k.tat = max(k.tat, now, now+min(max(int64(r.ResetAfter), 0), a.fill)+reserved*a.emission)
	// Cap the theoretical arrival time, so that an incorrect usage report cannot block a key for long.
	k.tat = min(k.tat+used*a.emission, max(k.tat, now+maxDebt(a.fill, int(a.nodes.Load()))))
}

// allow reserves quota for a node and returns the number of requests granted.
func (k *quota) allow(a *Allocator, node uint64, r QuotaRequest, now int64) int64 {
	c := k.claim(a, node, now)
	elapsed := float64(max(0, now-c.at)) / float64(SyncInterval) // requests can arrive out of order
	c.at, c.demand = max(c.at, now), float64(min(int64(r.Want), a.fill/a.emission))
	demand, reserved := k.totals()
	free := max(0, now+a.fill-k.tat) / a.emission
	available := float64(free + reserved)
	if demand <= available {
		// Divide the surplus quota equally among the nodes, because a burst can arrive at any node.
		c.allowed = min(free, int64(c.demand+(available-demand)/float64(len(k.claims))))
		if len(k.claims) < int(a.nodes.Load()) {
			// Leave quota for the next node that the client visits, because nodes running version 0.2.0 allow no
			// requests beyond their grant.
			c.allowed = min(c.allowed, max(int64(c.demand), free-free/4))
		}
		c.credit = 0
	} else {
		// Each node receives a share of one interval's quota. Up to two intervals' worth may be unclaimed at
		// any time, since nodes do not request quota simultaneously. Any excess is burst or unused quota and
		// is shared as well.
		yield := float64(SyncInterval) / float64(a.emission)
		share := k.fairShare(yield + max(0, available-2*math.Floor(yield)))
		c.credit = min(c.credit+min(share, c.demand)*elapsed, max(c.demand, 1))
		c.allowed = min(free, int64(min(c.demand, c.credit)))
		c.credit = max(0, c.credit-float64(c.allowed))
	}
	k.tat += c.allowed * a.emission
	return c.allowed
}

// sweep drops idle keys, which have a full burst and no live claim, and reports whether there is room for
// another key. It runs at most once per sync interval, to avoid scanning a full allocator for each new key.
// The caller must hold mu.
func (a *Allocator) sweep(now int64) bool {
	if now-a.lastSweep < int64(SyncInterval) {
		return false
	}
	a.lastSweep = now
	for key, k := range a.quotas {
		if k.tat <= now && !slices.ContainsFunc(k.claims, func(c claim) bool { return c.live(now) }) {
			delete(a.quotas, key)
		}
	}
	if len(a.quotas) == 0 {
		a.quotas = make(map[uint64]*quota) // maps do not shrink
	}
	return len(a.quotas) < a.maxKeys
}

// Tidy drops idle keys and returns the number remaining.
func (a *Allocator) Tidy(now time.Duration) (keys int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.sweep(int64(now))
	return len(a.quotas)
}

// Used returns the number of requests reported by all nodes, including this one.
func (a *Allocator) Used() uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.used
}

func (c claim) live(now int64) bool { return now-c.at <= claimIntervals*int64(SyncInterval) }

// claim returns a node's quota claim, creating it if necessary. If there are already maxClaims claims, the new
// claim replaces the least recently used claim.
func (k *quota) claim(a *Allocator, node uint64, now int64) *claim {
	if i := slices.IndexFunc(k.claims, func(c claim) bool { return c.node == node }); i >= 0 {
		return &k.claims[i]
	}
	fresh, at := claim{node: node, at: now - int64(SyncInterval)}, len(k.claims)
	if at < maxClaims {
		k.claims = append(k.claims, fresh)
		return &k.claims[at]
	}
	at = 0
	for i, c := range k.claims {
		if c.at < k.claims[at].at {
			at = i
		}
	}
	k.tat -= k.claims[at].allowed * a.emission
	k.claims[at] = fresh
	return &k.claims[at]
}

// totals returns the total demand of all nodes and the number of requests reserved by grants.
func (k *quota) totals() (demand float64, reserved int64) {
	for _, c := range k.claims {
		demand += c.demand
		reserved += c.allowed
	}
	return demand, reserved
}

// fairShare returns the max-min fair share of available: the largest per-node allocation after all smaller
// demands are met in full.
func (k *quota) fairShare(available float64) float64 {
	var buf [maxClaims]float64
	demands := buf[:0]
	for _, c := range k.claims {
		demands = append(demands, c.demand)
	}
	slices.Sort(demands)
	for i, demand := range demands {
		if each := available / float64(len(demands)-i); demand > each {
			return each
		}
		available -= demand
	}
	return math.Inf(1)
}
