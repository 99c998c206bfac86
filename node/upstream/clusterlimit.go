package upstream

import (
	"maps"
	"slices"

	"github.com/pyserve/pyserve/node/upstream/concurrency"
)

// allBackends is the key of max_requests in load.shares. The other keys are backend addresses.
const allBackends = ""

// ClusterLimits returns the pool's limits if its circuit breaker has cluster scope. The pool admits no request
// until the limits are assigned a share. backends lists the addresses of the configured backends.
func (p *Pool) ClusterLimits(name string, backends []string) (all []concurrency.Limit) {
	b := p.breaker
	if b == nil || !b.ownLimits.cluster {
		return nil
	}
	b.mu.Lock()
	b.backends = backends
	b.mu.Unlock()
	if b.ownLimits.requests > 0 {
		all = append(all, b.clusterLimit(name, allBackends, b.ownLimits.requests, 1))
	}
	if b.ownLimits.connections > 0 {
		for _, address := range backends {
			all = append(all, b.clusterLimit(name+"\x00"+address, address, b.ownLimits.connections, len(backends)))
		}
	}
	return all
}

// clusterLimit returns the cluster-wide limit for key. The pool has n such limits, and each reports 1/n of the
// pool's queued, admitted and rejected requests.
func (l *load) clusterLimit(name, key string, limit, n int) concurrency.Limit {
	usage := func() concurrency.Usage {
		l.mu.Lock()
		defer l.mu.Unlock()
		u := concurrency.Usage{
			InFlight: l.requests, Pending: (l.pending + n - 1) / n,
			Admitted: l.admitted / uint64(n), Rejected: (l.refused + l.expired) / uint64(n),
		}
		if key != allBackends {
			u.InFlight = l.connections[key]
		}
		return u
	}
	setShare := func(share int) {
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.shares == nil {
			l.shares = make(map[string]int)
		}
		if share != l.shares[key] {
			l.shares[key] = share
			l.releases += 2 // invalidates saturated
			l.grantWaiting()
		}
	}
	return concurrency.Limit{Name: name, Max: limit, Usage: usage, SetShare: setShare}
}

// dropRemovedShares deletes the shares of backends removed from b's pool. The caller holds mu.
func (b *breaker) dropRemovedShares() {
	maps.DeleteFunc(b.shares, func(key string, _ int) bool {
		return key != allBackends && !slices.Contains(b.backends, key)
	})
}
