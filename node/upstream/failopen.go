package upstream

import "slices"

// mustFailOpen reports whether the healthy share of members is below PoolOptions.PanicPercent. A request that
// might succeed is better than a certain 503: the check may be wrong, or the backend may have recovered.
func (p *Pool) mustFailOpen() bool {
	total, healthy := 0, 0
	for _, m := range p.members {
		if !m.inRotation() {
			continue
		}
		total++
		if m.Backend.acceptsTraffic() {
			healthy++
		}
	}
	return uint64(healthy)*100 < uint64(total)*uint64(p.options.PanicPercent)
}

// reportServed reports a successful request to an unhealthy backend, at most once a second.
func (b *Backend) reportServed() {
	if now := b.registry.sweeper.now.Load() + 1; b.lastServed.Load() != now && b.lastServed.Swap(now) != now {
		b.registry.options.Served(b)
	}
}

// FailsOpen reports whether the pool ignores the verdicts because too few members are healthy.
func (p *Pool) FailsOpen() bool {
	t := p.eligible.Load()
	return t != nil && t.failOpen // t is nil during NewPool
}

// usedByFailOpenPool reports whether a fail-open pool uses the backend. The caller holds mu.
func (b *Backend) usedByFailOpenPool() bool {
	for p := range b.pools {
		if t := p.eligible.Load(); t != nil && t.failOpen && slices.Contains(t.backends, b) {
			return true
		}
	}
	return false
}

// FailsOpen reports whether any of the backend's pools is failing open.
func (b *Backend) FailsOpen() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	for p := range b.pools {
		if p.FailsOpen() {
			return true
		}
	}
	return false
}
