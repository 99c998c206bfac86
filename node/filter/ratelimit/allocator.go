package ratelimit

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// SyncInterval is how often a node requests quota, with one call to each owner for all of its keys.
const SyncInterval = 50 * time.Millisecond

const (
	// minBurstIntervals is the minimum number of sync intervals that a full burst lasts, so that a node has quota
	// until its next grant.
	minBurstIntervals = 4
	// A node uses a grant for grantIntervals. The owner reserves it for claimIntervals, which allows for the call's
	// latency.
	grantIntervals, claimIntervals = 4, 5
	// maxClaims limits the nodes that an owner tracks per key. The least recently heard node is evicted.
	maxClaims = 64
)

// shareable returns r with a burst that lasts until nodes request quota again.
func (r Rate) shareable() Rate {
	r.Burst = max(r.Burst, uint32((minBurstIntervals*SyncInterval+r.Emission()-1)/r.Emission()))
	return r
}

// maxDebt returns how far a key's theoretical arrival time may be ahead: the burst, and the headroom of all other
// nodes.
func maxDebt(fill int64, nodes int) int64 {
	return fill / 2 * int64(min(max(nodes, 3), 1000)+1) // the upper bound prevents an overflow
}

// QuotaRequest reports a key's usage on one node to the key's owner, and requests quota.
type QuotaRequest struct {
	Key uint64
	// Want is how many requests the node expects to allow until its next QuotaRequest.
	Want uint32
	// Used is how many requests it has allowed since the last one.
	Used uint32
	// ResetAfter is the time until the key's full burst is available, by the last grant. A new owner continues from
	// there.
	ResetAfter time.Duration

	at    time.Duration // creation time
	nodes int           // cluster size at that time
}

// Grant is an owner's response to a QuotaRequest. It is valid for four sync intervals.
type Grant struct {
	// Allowed is how many requests the node may allow until its next QuotaRequest.
	Allowed uint32
	// ResetAfter is the time until the key's full burst is available.
	ResetAfter time.Duration
}

// claim is one node's share of a quota.
type claim struct {
	node    uint64
	at      int64 // time of the last request
	demand  float64
	allowed int64
	credit  float64 // the part of its fair share that the node was not granted yet
}

// quota is the state of one key at its owner.
type quota struct {
	tat    int64 // theoretical arrival time of the next request if all grants are used up
	claims []claim
}

// Allocator divides the rate of each key among the nodes that use the key. All grants together stay within the Rate.
// A grant is reserved until the node reports its usage or the claim expires, so nodes need not return unused quota.
// If the demand exceeds the rate, nodes get max-min fair shares: what one does not need is divided among the others.
// Methods are safe for concurrent use.
type Allocator struct {
	emission, fill int64
	maxKeys        int
	nodes          atomic.Int32 // the size of the cluster

	mu        sync.Mutex // guards the fields below
	quotas    map[uint64]*quota
	lastSweep int64
	used      uint64
}

// NewAllocator returns an allocator for up to keys keys.
func NewAllocator(r Rate, keys int) *Allocator {
	r = r.shareable()
	return &Allocator{emission: int64(r.Emission()), fill: int64(r.Fill()), maxKeys: keys, quotas: make(map[uint64]*quota)}
}

// Allocate grants quota to a node, whose number is not 0. It returns false if there is no space for another key; the
// nodes then enforce their own share of the rate.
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

// use counts the usage that a node reports, and releases the rest of its last grant and of all expired claims.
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
	// Capped, so that a faulty report cannot block a key for long.
	k.tat = min(k.tat+used*a.emission, max(k.tat, now+maxDebt(a.fill, int(a.nodes.Load()))))
}

// allow returns how many requests a node may allow, and reserves them.
func (k *quota) allow(a *Allocator, node uint64, r QuotaRequest, now int64) int64 {
	c := k.claim(a, node, now)
	elapsed := float64(max(0, now-c.at)) / float64(SyncInterval) // requests can arrive out of order
	c.at, c.demand = max(c.at, now), float64(min(int64(r.Want), a.fill/a.emission))
	demand, reserved := k.totals()
	free := max(0, now+a.fill-k.tat) / a.emission
	available := float64(free + reserved)
	if demand <= available {
		// The surplus is granted too, in equal parts: a burst can arrive at any node.
		c.allowed = min(free, int64(c.demand+(available-demand)/float64(len(k.claims))))
		if len(k.claims) < int(a.nodes.Load()) {
			// Leave quota for the next node that the client visits: nodes of 0.2.0 allow nothing beyond their grant.
			c.allowed = min(c.allowed, max(int64(c.demand), free-free/4))
		}
		c.credit = 0
	} else {
		// Each node gets a share of what the rate yields in an interval. Up to two intervals' worth may be unclaimed
		// at any time, since nodes do not all request at the same moment. Anything above that is burst or unused
		// quota, and is shared as well.
		yield := float64(SyncInterval) / float64(a.emission)
		share := k.fairShare(yield + max(0, available-2*math.Floor(yield)))
		c.credit = min(c.credit+min(share, c.demand)*elapsed, max(c.demand, 1))
		c.allowed = min(free, int64(min(c.demand, c.credit)))
		c.credit = max(0, c.credit-float64(c.allowed))
	}
	k.tat += c.allowed * a.emission
	return c.allowed
}

// sweep drops idle keys: those with a full burst and no claim. It reports whether there is space for another key. It
// runs at most once in a sync interval, so that a full allocator is not searched for each new key. The caller holds
// mu.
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

// Tidy drops idle keys and returns how many are left.
func (a *Allocator) Tidy(now time.Duration) (keys int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.sweep(int64(now))
	return len(a.quotas)
}

// Used returns how many requests nodes have reported, this node included.
func (a *Allocator) Used() uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.used
}

func (c claim) live(now int64) bool { return now-c.at <= claimIntervals*int64(SyncInterval) }

// claim returns a node's claim. At maxClaims, it replaces the least recently used one.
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

// totals returns how many requests all nodes want, and how many are reserved by grants.
func (k *quota) totals() (demand float64, reserved int64) {
	for _, c := range k.claims {
		demand += c.demand
		reserved += c.allowed
	}
	return demand, reserved
}

// fairShare returns the max-min fair share of available: the most that any node gets, where nodes that want less get
// what they want.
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
