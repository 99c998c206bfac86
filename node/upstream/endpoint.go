package upstream

import (
	"cmp"
	"crypto/tls"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/upstream/balance"
)

// endpoint holds the additional state of a Backend that represents one address of a parent Backend.
type endpoint struct {
	parent  *Backend
	address string
	key     uint64 // hash of address
	joined  uint64 // the endpointSet.version that added it
	// unproven is set if the endpoint was added to a set that was already serving. Such an endpoint gets no
	// requests before its first health check, as long as another endpoint is healthy.
	unproven bool

	weight, priority, state atomic.Uint32

	removed time.Time // guarded by feed.mu
}

// endpointRemoved extends model.EndpointState with the state of an endpoint that its source no longer lists.
const endpointRemoved model.EndpointState = 255

// endpointSet holds the endpoints of a host name, SRV name or service.
type endpointSet struct {
	parent *Backend
	feed   *feed
	list   atomic.Pointer[endpointList]

	// Guarded by feed.mu.
	version uint64
	applied listing // the source of list
	watched bool    // the parent is health checked in place of its endpoints
	former  *totals // totals of discarded endpoints, or nil
}

type totals struct {
	counters Counters
	attempts meter.Counts
}

// endpointList is an immutable snapshot of an endpointSet.
type endpointList struct {
	backends []*Backend // sorted by key
	keys     []uint64   // parallel to backends
	draining []*Backend // terminating endpoints, and removed ones that may have requests
	table    func() *balance.Rendezvous
	version  uint64 // the endpointSet.version that created it
}

var noEndpoints = &endpointList{}

func (l *endpointList) find(key uint64) *Backend {
	if i, ok := slices.BinarySearch(l.keys, key); ok {
		return l.backends[i]
	}
	return nil
}

func (l *endpointList) at(address string) *Backend {
	if b := l.find(balance.Hash([]byte(address))); b != nil && b.endpoint.address == address {
		return b
	}
	return nil
}

func (l *endpointList) newTable() *balance.Rendezvous {
	members := make([]balance.Member, len(l.backends))
	serving := slices.ContainsFunc(l.backends, func(b *Backend) bool { return b.listedAs() != model.EndpointPending })
	for i, b := range l.backends {
		members[i] = balance.Member{Key: l.keys[i], Weight: b.endpoint.weight.Load()}
		// Clients that hash to a pending endpoint would be rehashed, and move between the other endpoints.
		if serving && b.listedAs() == model.EndpointPending {
			members[i].Weight = 0
		}
	}
	return balance.NewRendezvous(members)
}

// apply updates the endpoints and the pools that use them. The caller of apply, and of the methods below, must
// hold feed.mu. from may be nil.
func (s *endpointSet) apply(l listing, from *predecessor) {
	old := s.list.Load()
	var pace bundle.Pace
	c := s.compare(old, l, &pace)
	s.applied = l
	if len(l.endpoints) == 0 {
		s.setEmpty(l.reason)
	} else if model.AllPending(l.endpoints) {
		s.setEmpty("no ready endpoints")
	}
	if !c.edited && len(c.added) == 0 && len(c.removed) == 0 {
		return
	}
	s.version++
	kept := len(old.backends) - len(c.removed)
	for _, b := range c.added {
		// Mark new endpoints as unproven only if at least half of the old endpoints remain. Otherwise the first
		// new endpoint to pass its health check would get all requests.
		b.endpoint.unproven = kept > 0 && 2*kept >= len(old.backends)
		b.endpoint.joined = s.version
		from.handOver(b)
		if len(old.backends) == 0 {
			b.began.Store(s.parent.began.Load())
		}
	}
	r := s.parent.registry
	r.addEndpoints(c.added)
	next := old.with(c, s.version)
	s.list.Store(next)
	for _, p := range s.parent.lockedPools() {
		p.rebuildPaced(&pace)
	}
	r.removeEndpoints(c.removed)
	s.watch(len(next.backends) == 0 && s.feed.isHost())
}

// endpointChanges is the difference between two endpoint listings.
type endpointChanges struct {
	added, removed []*Backend // sorted by key
	terminating    []*Backend // endpoints that have just entered this state
	edited         bool       // some endpoint has a new weight, priority or state
}

// compare creates the endpoints that are new in l and updates the endpoints whose weight, priority or state
// changed. It does not access unchanged endpoints, since CPU cache misses dominate the cost for a large set.
func (s *endpointSet) compare(old *endpointList, l listing, pace *bundle.Pace) (c endpointChanges) {
	for before, i, j := &s.applied, 0, 0; i < len(before.endpoints) || j < len(l.endpoints); {
		if (i+j)%128 < 2 {
			pace.LongStep()
		}
		switch {
		case i < len(before.endpoints) && j < len(l.endpoints) && before.endpoints[i].Address == l.endpoints[j].Address:
			was, is := &before.endpoints[i], &l.endpoints[j]
			if was.Weight != is.Weight || was.State != is.State || before.priority(i) != l.priority(j) {
				c.edit(old.at(is.Address), *is, l.priority(j))
			}
			i, j = i+1, j+1
		case j == len(l.endpoints) || i < len(before.endpoints) && before.endpoints[i].Address < l.endpoints[j].Address:
			if b := old.at(before.endpoints[i].Address); b != nil {
				c.removed = append(c.removed, b)
			}
			i++
		default:
			if b := s.newEndpoint(l.endpoints[j].Address); old.find(b.Key()) == nil {
				c.edit(b, l.endpoints[j], l.priority(j))
				c.added = append(c.added, b)
			}
			j++
		}
	}
	slices.SortFunc(c.removed, compareKeys)
	slices.SortFunc(c.added, compareKeys)
	c.added = slices.CompactFunc(c.added, func(a, b *Backend) bool { return a.Key() == b.Key() })
	return c
}

func compareKeys(a, b *Backend) int { return cmp.Compare(a.endpoint.key, b.endpoint.key) }

// edit stores what the source reports about an endpoint. b is nil if the address was ignored after a hash collision.
func (c *endpointChanges) edit(b *Backend, listed model.Endpoint, priority uint16) {
	if b == nil {
		return
	}
	switch before := b.listedAs(); {
	case (before == model.EndpointPending || before == model.EndpointCanary) && listed.State == model.EndpointActive:
		b.beginSlowStart()
	case before != model.EndpointTerminating && listed.State == model.EndpointTerminating:
		c.terminating = append(c.terminating, b)
	}
	b.endpoint.weight.Store(max(listed.Weight, 1))
	b.endpoint.priority.Store(uint32(priority))
	b.endpoint.state.Store(uint32(listed.State))
	c.edited = true
}

// with returns a copy of l with the changes in c applied, and marks the removed endpoints.
func (l *endpointList) with(c endpointChanges, version uint64) *endpointList {
	size := len(l.backends) + len(c.added) - len(c.removed)
	next := &endpointList{backends: make([]*Backend, 0, size), keys: make([]uint64, 0, size), version: version}
	next.table = sync.OnceValue(next.newTable)
	add := func(b *Backend, key uint64) {
		next.backends, next.keys = append(next.backends, b), append(next.keys, key)
	}
	added, removed := c.added, c.removed
	for i, b := range l.backends {
		for ; len(added) > 0 && added[0].Key() < l.keys[i]; added = added[1:] {
			add(added[0], added[0].Key())
		}
		if len(removed) > 0 && removed[0] == b {
			removed = removed[1:]
		} else {
			add(b, l.keys[i])
		}
	}
	for _, b := range added {
		add(b, b.Key())
	}
	next.draining = slices.DeleteFunc(slices.Concat(l.draining, c.terminating), func(b *Backend) bool {
		return b.listedAs() != model.EndpointTerminating && b.listedAs() != endpointRemoved
	})
	now := time.Now()
	for _, b := range c.removed {
		if b.listedAs() != model.EndpointTerminating {
			next.draining = append(next.draining, b)
		}
		b.endpoint.state.Store(uint32(endpointRemoved))
		b.endpoint.removed = now
	}
	return next
}

// setEmpty updates the parent backend's health verdict when no endpoint is ready. If the parent is a host
// name, setEmpty instead starts the parent's health check, which then fails with the DNS error.
func (s *endpointSet) setEmpty(reason string) {
	if s.feed.isHost() {
		s.watch(true)
		return
	}
	v := Verdict{State: Unhealthy, Reason: cmp.Or(reason, "no endpoints"), Since: time.Now()}
	if reason == "" && s.feed.query.Name != "" {
		v = Verdict{Since: v.Since} // the first lookup is running
	}
	if old := s.parent.Verdict(); old.State != v.State || old.Reason != v.Reason || len(s.parent.Endpoints()) > 0 {
		s.parent.SetVerdict(v)
	}
}

// watch starts or stops health checking of the parent backend.
func (s *endpointSet) watch(on bool) {
	if s.watched == on {
		return
	}
	if s.watched = on; on {
		s.parent.registry.options.Added(s.parent)
	} else {
		s.parent.registry.options.Removed(s.parent)
	}
}

// forgetIdle discards removed endpoints that have no in-flight requests, and reports whether it discarded any.
// It keeps an endpoint for at least minPause after removal, since a request that has just selected the endpoint
// is not yet counted as in flight.
func (s *endpointSet) forgetIdle() bool {
	old, now := s.list.Load(), time.Now()
	draining := slices.DeleteFunc(slices.Clone(old.draining), func(b *Backend) bool {
		if b.listedAs() != endpointRemoved || now.Sub(b.endpoint.removed) < minPause || b.InFlight() > 0 {
			return false
		}
		if s.former == nil {
			s.former = new(totals)
		}
		s.former.add(b)
		s.former.counters.Open, s.former.counters.Idle = 0, 0
		return true
	})
	if len(draining) == len(old.draining) {
		return false
	}
	next := *old
	next.draining = draining
	s.list.Store(&next)
	return true
}

func (t *totals) add(b *Backend) {
	t.counters.Add(b.ownCounters())
	b.Attempts.AddTo(&t.attempts)
}

// totals sums the counters of all current and former endpoints, so that the totals never decrease. It acquires
// feed.mu.
func (s *endpointSet) totals() (sum totals) {
	s.feed.mu.Lock()
	defer s.feed.mu.Unlock()
	if s.former != nil {
		sum = *s.former
	}
	sum.add(s.parent)
	var pace bundle.Pace
	for _, b := range s.parent.Endpoints() {
		pace.Step()
		sum.add(b)
	}
	for _, b := range s.parent.RemovedEndpoints() {
		sum.add(b)
	}
	return sum
}

func (s *endpointSet) newEndpoint(address string) *Backend {
	parent := s.parent
	both := &struct { // adjacent in memory, since scans read both
		e endpoint
		b Backend
	}{e: endpoint{parent: parent, address: address, key: balance.Hash([]byte(address))}}
	b := both.b.init(parent.registry, parent.id, parent.spec)
	b.endpoint = &both.e
	if config := cmp.Or(parent.tls, parent.checkTLS); config != nil {
		config = config.Clone()
		config.ClientSessionCache = tls.NewLRUClientSessionCache(1)
		b.setTLS(config)
	}
	b.beginSlowStart()
	return b
}

func (r *Registry) addEndpoints(added []*Backend) {
	r.mu.Lock()
	for _, b := range added {
		r.endpoints[b] = struct{}{}
		b.setDrain(r.drained)
	}
	r.countServers()
	r.mu.Unlock()
	for _, b := range added {
		r.options.Added(b)
	}
}

func (r *Registry) removeEndpoints(removed []*Backend) {
	r.mu.Lock()
	for _, b := range removed {
		delete(r.endpoints, b)
	}
	r.countServers()
	r.mu.Unlock()
	// Shut the endpoints down in parallel, because each shutdown waits for a health check goroutine, which is
	// slow on a busy node.
	var group sync.WaitGroup
	for part := range slices.Chunk(removed, len(removed)/maxImmediate+1) {
		group.Go(func() {
			for _, b := range part {
				r.shutDown(b)
			}
		})
	}
	group.Wait()
}

// listedAs returns an endpoint's state as reported by its discovery source. A backend that is not an endpoint is
// always active.
func (b *Backend) listedAs() model.EndpointState {
	if b.endpoint == nil {
		return model.EndpointActive
	}
	return model.EndpointState(b.endpoint.state.Load())
}

// IsCanary reports whether b is a new member of a running deploy.
func (b *Backend) IsCanary() bool { return b.listedAs() == model.EndpointCanary }

// IsUnready reports whether b is an endpoint whose source allows it no requests at all.
func (b *Backend) IsUnready() bool {
	return b.listedAs() == model.EndpointPending && b.endpoint.weight.Load() != model.ReplacedWeight
}

// Listed returns an endpoint's state as reported by its discovery source. ok is false if the source has removed
// the endpoint.
func (b *Backend) Listed() (state model.EndpointState, ok bool) {
	state = b.listedAs()
	return state, state != endpointRemoved
}

// Endpoint returns the address that b connects to. It equals Address unless b is an endpoint of another backend.
func (b *Backend) Endpoint() string {
	if b.endpoint != nil {
		return b.endpoint.address
	}
	return b.address
}

// Configured returns b's parent backend if b is an endpoint, and b itself otherwise.
func (b *Backend) Configured() *Backend {
	if b.endpoint != nil {
		return b.endpoint.parent
	}
	return b
}

// HasEndpoints reports whether b is a host name, SRV name or service, even if it currently has no endpoints.
func (b *Backend) HasEndpoints() bool { return b.set != nil }

// Endpoints returns b's current endpoints, sorted by Key. The slice must not be modified.
func (b *Backend) Endpoints() []*Backend {
	if b.set == nil {
		return nil
	}
	return b.set.list.Load().backends
}

// RemovedEndpoints returns b's removed endpoints that may still have requests or tunnels.
func (b *Backend) RemovedEndpoints() []*Backend {
	if b.set == nil {
		return nil
	}
	draining := slices.Clone(b.set.list.Load().draining)
	return slices.DeleteFunc(draining, func(e *Backend) bool { return e.listedAs() != endpointRemoved })
}

// Key returns the hash of Endpoint, which is the same on every node.
func (b *Backend) Key() uint64 {
	if b.endpoint != nil {
		return b.endpoint.key
	}
	return balance.Hash([]byte(b.address))
}

// EndpointByKey returns the current endpoint of b with the given Key, or nil.
func (b *Backend) EndpointByKey(key uint64) *Backend {
	if b.set == nil {
		return nil
	}
	return b.set.list.Load().find(key)
}

// EndpointAt returns the current endpoint of b with the given address, or nil.
func (b *Backend) EndpointAt(address string) *Backend {
	return b.EndpointByKey(balance.Hash([]byte(address)))
}
