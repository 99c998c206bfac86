package ratelimit

import (
	"hash/maphash"
	"math"
	"sync"
	"time"
)

const (
	// requestAhead is the number of sync intervals for which a node requests quota in advance.
	requestAhead = 1.5
	// resetMargin is subtracted from the reset time reported to an owner, to compensate for call latency.
	// Without it, each delayed call would make the owner overestimate usage.
	resetMargin = SyncInterval
	// busyPeriod is how long a node disables headroom after the owner reports that a key's usage exceeds the
	// headroom.
	busyPeriod = time.Second
	// maxFailures is the number of consecutive failed or deferred quota requests after which a node disables
	// headroom. It is large enough to outlast an owner change.
	maxFailures = 10
)

// Quotas enforces cluster-wide limits on one node. A request never waits for the network: it spends quota
// granted by the key's owner. Without a current grant, the node enforces its local share of the rate. It also
// allows requests while the known usage is under half of the burst (the headroom), and reports them to the
// owner as usual. Methods are safe for concurrent use.
type Quotas struct {
	local          *Limiter // limiter for keys beyond maxKeys
	emission, fill int64
	headroom       int64 // time to refill half of the burst
	maxKeys        int   // per shard
	seed           maphash.Seed
	shards         [shards]quotaShard
}

type quotaShard struct {
	mu   sync.Mutex
	keys map[uint64]localQuota
	// synced is the time of the last Requests call, to which the owners' replies refer.
	synced time.Duration
	// These fields count requests that were rejected, allowed by a grant, allowed by the local share or
	// headroom, and made for keys beyond maxKeys, respectively.
	limited, byQuota, byShare, overflow uint64
	_                                   [8]byte // keeps the next shard off this cache line
}

// localQuota is a node's state for one key. It holds no pointers, so the garbage collector skips the map's
// contents.
type localQuota struct {
	// ownerTAT is the theoretical arrival time of the next request, as last reported by the key's owner. tat
	// adds the requests allowed by the local share since then, assuming that each other node allowed the same
	// number.
	ownerTAT, tat int64
	knownTAT      int64  // ownerTAT plus the requests that this node has allowed since
	busyUntil     int64  // end of the busyPeriod
	expires       int64  // grant expiry time
	allowed       uint32 // requests remaining in the grant
	unreported    uint32 // allowed requests not yet reported to the owner
	seen          uint32 // requests since the last sync, allowed or not
	demand        float32
	failures      uint8 // consecutive failed quota requests
}

// NewQuotas returns quotas for at most the given number of keys. Additional keys are limited to the node's
// share of the rate.
func NewQuotas(r Rate, keys int) *Quotas {
	r = r.shareable()
	return &Quotas{
		local: New(r), emission: int64(r.EmissionInterval()), fill: int64(r.Fill()),
		headroom: int64(r.EmissionInterval()) * int64((r.Burst+1)/2),
		maxKeys:  max(1, keys/shards), seed: maphash.MakeSeed(),
	}
}

// Allow reports whether a request is allowed, and counts it if so. key must be computed identically on every
// node. nodes is the cluster size, including this node; a node that is alone may use the full rate.
func (q *Quotas) Allow(key uint64, nodes int, now time.Duration) (Result, bool) {
	hash := maphash.Comparable(q.seed, key) // seeded, so that a client cannot choose keys that fill one shard
	s := &q.shards[hash%shards]
	s.mu.Lock()
	defer s.mu.Unlock()
	now = max(now, s.synced) // the request may have begun earlier
	k, known := s.keys[key]
	if !known && len(s.keys) >= q.maxKeys {
		s.overflow++
		return q.local.AllowShare(hash, nodes, now)
	}
	k.seen = min(k.seen, math.MaxUint32-1) + 1
	granted := nodes > 1 && int64(now) < k.expires
	var state Result
	var passes bool
	if granted {
		state, passes = k.allowQuota(q, int64(now))
	} else {
		state, passes = k.allowShare(q, int64(nodes), int64(now))
	}
	knownTAT := max(k.knownTAT, int64(now)) + q.emission
	if ahead := knownTAT - int64(now); nodes > 1 && ahead <= q.headroom && int64(now) >= k.busyUntil &&
		k.failures < maxFailures {
		if spare := result(ahead, q.emission, q.headroom); !passes || spare.Remaining > state.Remaining {
			state = spare
		}
		granted, passes = granted && passes, true
	}
	switch {
	case !passes:
		s.limited++
	case granted:
		s.byQuota++
	default:
		s.byShare++
	}
	if passes {
		k.knownTAT = knownTAT
		k.unreported = min(k.unreported, math.MaxUint32-1) + 1
	}
	if s.keys == nil {
		s.keys = make(map[uint64]localQuota)
	}
	s.keys[key] = k
	return state, passes
}

// allowQuota reports whether a request fits in the quota granted by the key's owner and, if so, deducts it.
func (k *localQuota) allowQuota(q *Quotas, now int64) (Result, bool) {
	passes := k.allowed > 0
	if passes {
		k.allowed--
	}
	state := Result{Remaining: k.allowed, ResetAfter: time.Duration(max(q.emission, k.tat-now))}
	if k.allowed == 0 {
		state.RetryAfter = time.Duration(max(int64(SyncInterval), k.tat-now+q.emission-q.fill))
	}
	return state, passes
}

// allowShare enforces the node's share of the rate and of the remaining burst. The share of the burst is at least 1.
func (k *localQuota) allowShare(q *Quotas, nodes, now int64) (Result, bool) {
	emission := q.emission * max(1, nodes)
	fill := max(q.fill, emission)
	tat := max(k.tat, now)
	passes := tat+emission-now <= fill
	if passes {
		tat += emission
		k.tat = tat
	}
	return result(tat-now, emission, fill), passes
}

// Requests appends to requests one QuotaRequest for each key in use. Call it once per SyncInterval, send each
// request to the key's owner, and pass the outcome to Granted, Failed or Deferred.
func (q *Quotas) Requests(nodes int, now time.Duration, requests []QuotaRequest) []QuotaRequest {
	emission := q.emission * int64(max(1, nodes))
	for i := range q.shards {
		s := &q.shards[i]
		s.mu.Lock()
		s.synced = now
		for key, k := range s.keys {
			if k.seen == 0 && k.unreported == 0 {
				if max(k.tat, k.knownTAT, k.expires) <= int64(now) {
					delete(s.keys, key)
				}
				continue
			}
			if k.expires <= int64(now) { // some unreported requests no longer count against the rate
				byShare, known := (k.tat-int64(now)+emission-1)/emission, (k.knownTAT-int64(now)+q.emission-1)/q.emission
				k.unreported = uint32(min(int64(k.unreported), max(0, byShare, known)))
			}
			// Use a moving average, but apply increases immediately: too little quota would reject requests
			// that are within the limit.
			if k.demand += (float32(k.seen) - k.demand) / 4; float32(k.seen) > k.demand {
				k.demand = float32(k.seen)
			}
			requests = append(requests, QuotaRequest{
				Key: key, Want: uint32(min(k.demand*requestAhead+0.9, 1<<31)), Used: k.unreported,
				ResetAfter: time.Duration(max(0, k.ownerTAT-int64(now+resetMargin))), at: now, nodes: nodes,
			})
			k.seen, k.unreported = 0, 0
			s.keys[key] = k
		}
		if len(s.keys) == 0 {
			s.keys = nil // maps do not shrink
		}
		s.mu.Unlock()
	}
	return requests
}

// update modifies a key's state if the key is still tracked.
func (q *Quotas) update(key uint64, change func(*localQuota)) {
	s := &q.shards[maphash.Comparable(q.seed, key)%shards]
	s.mu.Lock()
	defer s.mu.Unlock()
	if k, known := s.keys[key]; known {
		change(&k)
		s.keys[key] = k
	}
}

// Granted stores an owner's grant, capping values that exceed the rate's maximum.
func (q *Quotas) Granted(r QuotaRequest, g Grant, now time.Duration) {
	q.update(r.Key, func(k *localQuota) {
		k.ownerTAT = int64(r.at) + min(max(int64(g.ResetAfter), 0), maxDebt(q.fill, r.nodes))
		k.tat = k.ownerTAT + min(int64(k.unreported), q.fill/q.emission)*q.emission
		k.knownTAT, k.failures = k.tat, 0
		if int64(g.ResetAfter) > q.headroom {
			k.busyUntil = int64(now + busyPeriod)
		}
		k.expires = int64(now + grantIntervals*SyncInterval)
		k.allowed = min(g.Allowed, uint32(q.fill/q.emission))
		k.allowed -= min(k.allowed, k.unreported) // requests allowed while the call was in flight
	})
}

// Failed records a failed quota request and expires the current grant. The next request reports the usage
// again.
func (q *Quotas) Failed(r QuotaRequest) {
	q.update(r.Key, func(k *localQuota) {
		k.restore(r)
		k.expires = 0
	})
}

// Deferred records that the quota request r was not sent. The usage in r is reported with the key's next quota
// request.
func (q *Quotas) Deferred(r QuotaRequest) { q.update(r.Key, func(k *localQuota) { k.restore(r) }) }

func (k *localQuota) restore(r QuotaRequest) {
	k.failures = min(k.failures+1, maxFailures)
	k.unreported += min(r.Used, math.MaxUint32-k.unreported)
}

// Passed counts the requests that Quotas allowed, broken down by the reason they were allowed.
type Passed struct {
	// ByQuota counts requests covered by an owner's grant, and ByShare requests covered by the local share or
	// headroom.
	ByQuota, ByShare uint64
}

// Usage returns the quota metrics and the counts of allowed requests by reason. Usage.Evicted counts requests
// for keys that exceed the maximum number of tracked keys.
func (q *Quotas) Usage(now time.Duration) (Usage, Passed) {
	u, passed := q.local.Usage(now), Passed{}
	for i := range q.shards {
		s := &q.shards[i]
		s.mu.Lock()
		u.Keys += len(s.keys)
		u.Limited += s.limited
		u.Evicted += s.overflow
		passed.ByQuota += s.byQuota
		passed.ByShare += s.byShare
		s.mu.Unlock()
	}
	return u, passed
}

// Tidy frees the memory of idle overflow keys. Other idle keys are freed by the Requests method.
func (q *Quotas) Tidy(now time.Duration) { q.local.Tidy(now) }
