package upstream

import "time"

// Drain records why and when a backend was taken out of rotation.
type Drain struct {
	Reason string
	Since  time.Time
}

// SetDrained replaces the set of drained backend and endpoint addresses. Even if the pool has no alternative, a
// drained address gets no new requests, except from clients with a sticky cookie. The set also applies to
// backends acquired later.
func (r *Registry) SetDrained(drained map[string]Drain) {
	var changed []*Backend
	r.mu.Lock()
	r.drained = drained
	update := func(b *Backend) {
		before := b.drain.Load()
		b.setDrain(drained)
		if now := b.drain.Load(); (before == nil) != (now == nil) || now != nil && *before != *now {
			changed = append(changed, b)
		}
	}
	for _, b := range r.backends {
		update(b)
	}
	for b := range r.endpoints {
		update(b)
	}
	r.mu.Unlock()
	for _, b := range changed {
		b.drainChanged()
	}
}

// setDrain updates b's drain record. The caller holds Registry.mu.
func (b *Backend) setDrain(drained map[string]Drain) {
	if d, ok := drained[b.address]; ok {
		b.drain.Store(&d)
	} else if d, ok := drained[b.Endpoint()]; ok {
		b.drain.Store(&d)
	} else {
		b.drain.Store(nil)
	}
}

// drainChanged rebuilds the backend's pools after its drain state changes. A backend that is no longer drained
// enters slow start, as it does after recovering from a failure.
func (b *Backend) drainChanged() {
	b.mu.Lock()
	if b.drain.Load() == nil {
		now := time.Now()
		b.began.Store(&now)
	}
	concerned := b.memberPools()
	b.mu.Unlock()
	for _, p := range concerned {
		p.rebuild()
	}
	b.registry.options.Changed(b)
}

// Drained returns the backend's drain record, or nil.
func (b *Backend) Drained() *Drain { return b.drain.Load() }
