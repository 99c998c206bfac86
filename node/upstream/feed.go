package upstream

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/upstream/dns"
)

// feed distributes the endpoint list of one name or service to the backends that use it. Several backends share
// a feed if routes differ in their health checks or TLS settings.
type feed struct {
	registry *Registry
	key      string
	query    dns.Query    // zero for a list from SetEndpoints
	watcher  *dns.Watcher // nil for a list from SetEndpoints
	later    throttle     // runs update

	pending  atomic.Pointer[listing] // not yet applied
	large    atomic.Bool             // the applied list exceeds maxImmediate
	drainFor atomic.Int64            // a time.Duration; see SetDrainTime

	// Guarded by Registry.mu.
	refs int
	kept bool // SetEndpoints holds one of the references

	// mu guards the fields below and the marked fields of endpointSet. It is held while hooks are called and
	// pools are rebuilt, and must be acquired before any other lock.
	mu       sync.Mutex
	backends []*Backend
	list     listing
	draining bool      // some endpoints were draining at the last update
	inFlight int       // requests of draining endpoints at the last update
	drained  time.Time // when Options.Draining was last called
}

// listing is the endpoint list reported by a discovery source.
type listing struct {
	endpoints  []model.Endpoint
	priorities []uint16 // parallel to endpoints; nil if all are zero
	reason     string   // why the list is empty, if known
}

func (l *listing) priority(i int) uint16 {
	if l.priorities == nil {
		return 0
	}
	return l.priorities[i]
}

// sorted returns the listing in ascending order of address, without duplicates.
func (l *listing) sorted() listing {
	n := 1
	for n < len(l.endpoints) && l.endpoints[n-1].Address < l.endpoints[n].Address {
		n++
	}
	if n >= len(l.endpoints) {
		return *l
	}
	order := make([]int, len(l.endpoints))
	for i := range order {
		order[i] = i
	}
	compare := func(i, j int) int { return strings.Compare(l.endpoints[i].Address, l.endpoints[j].Address) }
	slices.SortFunc(order, compare)
	out := listing{reason: l.reason}
	for _, i := range slices.CompactFunc(order, func(i, j int) bool { return compare(i, j) == 0 }) {
		out.endpoints, out.priorities = append(out.endpoints, l.endpoints[i]), append(out.priorities, l.priority(i))
	}
	return out
}

// isHost reports whether the feed tracks a host name.
func (f *feed) isHost() bool { return f.query.Port != 0 }

// feedFor returns a new reference to a feed. The caller holds mu.
func (r *Registry) feedFor(key string, q dns.Query) *feed {
	f := r.feeds[key]
	if f == nil {
		f = &feed{registry: r, key: key, query: q}
		f.later.run = f.update
		r.feeds[key] = f
		if q.Name != "" {
			f.watcher = dns.Watch(q, &r.dns, r.restored[key], r.options.Logger.With("backend", key), f.setAnswer)
			delete(r.restored, key)
		}
	}
	f.refs++
	return f
}

func (f *feed) release() {
	r := f.registry
	r.mu.Lock()
	f.refs--
	last := f.refs == 0
	if last {
		delete(r.feeds, f.key)
	}
	r.mu.Unlock()
	if !last {
		return
	}
	if f.watcher != nil {
		f.watcher.Stop()
		r.answers.Add(1)
	}
	f.later.stop()
}

// SetEndpoints replaces the endpoints of the backends whose Discovery.Key is key, including backends acquired
// later. Endpoints that remain in the list keep their state. A nil list removes the key. The list is retained
// and must not be modified. A list of up to 256 endpoints takes effect before SetEndpoints returns, and a larger
// list within about half a second.
func (r *Registry) SetEndpoints(key string, endpoints []model.Endpoint) {
	r.mu.Lock()
	if r.closed {
		r.mu.Unlock()
		return
	}
	f := r.feedFor(key, dns.Query{})
	if keep := endpoints != nil; keep && !f.kept {
		f.refs++
	} else if !keep && f.kept {
		f.refs--
	}
	f.kept = endpoints != nil
	r.mu.Unlock()
	defer f.release()
	f.set(listing{endpoints: endpoints[:min(len(endpoints), model.MaxEndpoints)]})
}

// SetDrainTime sets the duration that is passed to Options.Draining when endpoints are later removed from key's
// endpoint list.
func (r *Registry) SetDrainTime(key string, d time.Duration) {
	r.mu.Lock()
	f := r.feeds[key]
	r.mu.Unlock()
	if f != nil {
		f.drainFor.Store(int64(d))
	}
}

// HasDrainTime reports whether SetDrainTime applies to the endpoints that are removed from b.
func (b *Backend) HasDrainTime() bool { return b.set != nil && b.set.feed.drainFor.Load() > 0 }

// BackendsOf returns the backends whose Discovery.Key is key.
func (r *Registry) BackendsOf(key string) []*Backend {
	r.mu.Lock()
	f := r.feeds[key]
	r.mu.Unlock()
	if f == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.backends)
}

// setAnswer converts a DNS answer to the feed's endpoint listing.
func (f *feed) setAnswer(a *dns.Answer) {
	var l listing
	if a.Err != nil {
		l.reason = a.Err.Error()
	}
	type target struct {
		name string
		port uint16
	}
	addresses := make(map[target]uint32)
	for _, r := range a.Records {
		addresses[target{r.Target, r.Address.Port()}]++
	}
	for _, r := range a.Records {
		e := model.Endpoint{Address: r.Address.String()}
		if !f.isHost() {
			// A record with weight 0 gets a very small share if other weights are non-zero (RFC 2782). An SRV
			// target's weight is divided among its addresses.
			e.Weight = max(100*uint32(r.Weight), 1) * 60 / addresses[target{r.Target, r.Address.Port()}]
			if a.Gone() {
				e.State = model.EndpointMissing
			}
			l.priorities = append(l.priorities, r.Priority)
		}
		l.endpoints = append(l.endpoints, e)
	}
	f.set(l)
	f.registry.answers.Add(1)
	f.registry.options.EndpointsChanged()
}

func (f *feed) set(l listing) {
	f.pending.Store(&l)
	if f.large.Load() && len(l.endpoints) > maxImmediate {
		f.later.schedule(0)
	} else {
		f.update()
	}
}

// update applies the pending endpoint list, if any, and tracks draining endpoints until they are idle.
func (f *feed) update() {
	f.mu.Lock()
	defer f.mu.Unlock()
	next := f.pending.Swap(nil)
	if next != nil {
		f.list = next.sorted()
		f.large.Store(len(next.endpoints) > maxImmediate)
	}
	changed, draining, inFlight := next != nil, 0, 0
	for _, b := range f.backends {
		if next != nil {
			b.set.apply(f.list, nil)
		}
		changed = b.set.forgetIdle() || changed
		for _, e := range b.set.list.Load().draining {
			draining++
			inFlight += e.InFlight()
		}
	}
	if inFlight > 0 && !f.isHost() && time.Since(f.drained) >= time.Second { // the hook visits every tunnel
		f.drained = time.Now()
		f.registry.options.Draining(time.Duration(f.drainFor.Load()))
	}
	if changed || inFlight != f.inFlight {
		f.registry.options.EndpointsChanged()
	}
	if f.inFlight = inFlight; draining > 0 {
		f.later.schedule(minPause)
	} else if f.draining {
		f.drained = time.Time{}
		f.drainFor.Store(0)
	}
	f.draining = draining > 0
}

// attach gives a new backend the current endpoints.
func (f *feed) attach(b *Backend, from *predecessor) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.backends = append(f.backends, b)
	b.set.apply(f.list, from)
	if len(b.set.list.Load().draining) > 0 {
		f.later.schedule(minPause)
	}
}

// detach shuts down a released backend's endpoints and drops the backend's reference to the feed. In-flight
// requests of an old generation may still select those endpoints.
func (f *feed) detach(b *Backend) {
	f.mu.Lock()
	f.backends = slices.DeleteFunc(f.backends, func(other *Backend) bool { return other == b })
	b.set.watch(false)
	f.registry.removeEndpoints(b.Endpoints())
	f.mu.Unlock()
	f.release()
}

// Answers returns the DNS answers by backend address. An answer is nil during the first lookup.
func (r *Registry) Answers() map[string]*dns.Answer {
	r.mu.Lock()
	defer r.mu.Unlock()
	answers := make(map[string]*dns.Answer)
	for key, f := range r.feeds {
		if f.watcher != nil {
			answers[key] = f.watcher.Current()
		}
	}
	return answers
}

// AnswersVersion returns a number that changes whenever the records or errors in Answers do.
func (r *Registry) AnswersVersion() uint64 { return r.answers.Load() }

// RestoreAnswers supplies the DNS answers that Answers returned before a restart. Backends acquired later use
// these answers if their first lookup fails or is slow.
func (r *Registry) RestoreAnswers(answers map[string]*dns.Answer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.restored = maps.Clone(answers)
}
