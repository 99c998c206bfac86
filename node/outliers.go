package node

import (
	"crypto/sha256"
	"log/slog"
	"sync"
	"time"

	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/health"
	"github.com/pyserve/pyserve/node/upstream/outlier"
	"github.com/pyserve/pyserve/node/upstream/vote"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// outliers manages outlier detection for all pools. Detectors are keyed by pool name and outlive generations.
// One goroutine expires ejections and applies other nodes' ejections.
type outliers struct {
	prober  *health.Prober
	logger  *slog.Logger
	changed func()
	wake    notifier

	// mu guards detectors. Lock order: mu, then the prober, pool and detector locks.
	mu        sync.Mutex
	detectors map[string]*detectedPool
	removed   outlier.Totals // totals of removed detectors

	// remoteMu guards remote and ejectedFrom; ejectedFrom holds the names of pools with a new ejection. remoteMu
	// is acquired under the prober's lock, so nothing may be called while holding remoteMu.
	remoteMu    sync.Mutex
	remote      map[poolBackend]struct{}
	ejectedFrom map[string]struct{}
}

// detectedPool is a live pool and its outlier detector.
type detectedPool struct {
	detector *outlier.Detector
	pool     *upstream.Pool
	policy   *resourcev1.OutlierDetection
	backends map[outlier.ID]*upstream.Backend
	version  uint64 // the pool's EndpointsVersion that backends reflects
	updated  time.Time
}

// poolBackend identifies a backend within a pool. Remote ejections are per pool, because a backend may be
// healthy for one route and failing for another.
type poolBackend struct {
	pool    string
	backend outlier.ID
}

func (a poolBackend) key() (k vote.Key) {
	h := sha256.New()
	h.Write([]byte("outlier\x00" + a.pool + "\x00"))
	h.Write(a.backend[:])
	copy(k[:], h.Sum(nil))
	return k
}

func newOutliers(p *health.Prober, logger *slog.Logger, changed func()) *outliers {
	return &outliers{
		prober: p, logger: logger, changed: changed, wake: newNotifier(),
		detectors: make(map[string]*detectedPool), remote: make(map[poolBackend]struct{}), ejectedFrom: make(map[string]struct{}),
	}
}

// serve attaches the outlier detectors to the pools of a new live generation. Unchanged pools keep their
// detectors.
func (o *outliers) serve(g *Generation) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(g.outlierPools) == 0 && len(o.detectors) == 0 {
		return
	}
	for name, old := range o.detectors {
		if g.outlierPools[name] == nil {
			o.unwatch(name, old, nil)
			o.removed = sum(o.removed, old.detector.Totals())
			delete(o.detectors, name)
		}
	}
	for name, p := range g.outlierPools {
		if old := o.detectors[name]; old == nil || old.pool != p.Pool {
			o.detect(name, old, p.Pool, p.outliers)
		}
	}
	o.wake.signal()
}

// detect attaches the previous pool's outlier detector to p, or creates a new detector. The caller holds mu.
func (o *outliers) detect(name string, old *detectedPool, p *upstream.Pool, policy *resourcev1.OutlierDetection) {
	next := &detectedPool{
		pool: p, policy: policy, backends: make(map[outlier.ID]*upstream.Backend), version: p.EndpointsVersion(), updated: time.Now(),
	}
	ids := make([]outlier.ID, 0, len(p.Members()))
	for b := range p.Endpoints {
		id := outlier.ID(b.Identity())
		ids = append(ids, id)
		next.backends[id] = b
	}
	if old != nil {
		next.detector = old.detector
		o.unwatch(name, old, next)
	} else {
		next.detector = outlier.New()
	}
	next.detector.Update(policyOf(next.policy), ids)
	o.detectors[name] = next
	p.DetectOutliers(next.detector, next.policy.GetPanicPercent(), func(b *upstream.Backend) { o.ejected(name, next, b) })
	for id := range next.backends {
		if old == nil || old.backends[id] == nil {
			a := poolBackend{name, id}
			o.prober.WatchEjections(a.key(), func() { o.remoteChanged(a) })
			o.remoteChanged(a) // pick up existing ejections
		}
	}
}

// unwatch stops watching ejections of backends that are not in next. The caller holds mu.
func (o *outliers) unwatch(name string, old, next *detectedPool) {
	for id := range old.backends {
		if next == nil || next.backends[id] == nil {
			o.prober.UnwatchEjections(poolBackend{name, id}.key())
		}
	}
}

func policyOf(p *resourcev1.OutlierDetection) outlier.Policy {
	return outlier.Policy{
		Consecutive: p.GetConsecutiveFailures(), FailurePercent: p.GetFailurePercent(), MinimumRequests: p.GetMinimumRequests(),
		Interval: p.GetInterval().AsDuration(), BaseEjection: p.GetBaseEjectionTime().AsDuration(),
		MaxEjection: p.GetMaxEjectionTime().AsDuration(), MaxEjectionPercent: p.GetMaxEjectionPercent(),
	}
}

// ejected logs and publishes an ejection. It runs on the goroutine of the request that caused it.
func (o *outliers) ejected(name string, g *detectedPool, b *upstream.Backend) {
	e, ejected := g.pool.Ejection(b)
	if !ejected {
		return // already expired
	}
	o.logger.Info("backend is ejected", "pool", name, "backend", b.Address(), "endpoint", b.Endpoint(),
		"reason", e.Reason, "until", e.Until)
	if e.Publishable && !b.IsPerNode() {
		o.prober.PublishEjection(poolBackend{name, b.Identity()}.key(), e.Reason, time.Until(e.Until))
	}
	o.changed()
	// The request may belong to an earlier generation, in which case only that generation's pool reflects the
	// ejection. Schedule a refresh of the live pool.
	o.remoteMu.Lock()
	o.ejectedFrom[name] = struct{}{}
	o.remoteMu.Unlock()
	o.wake.signal()
}

// remoteChanged records that other nodes may have ejected a backend. The caller holds the prober's lock.
func (o *outliers) remoteChanged(a poolBackend) {
	o.remoteMu.Lock()
	o.remote[a] = struct{}{}
	o.remoteMu.Unlock()
	o.wake.signal()
}

// run calls update as needed until stop is closed.
func (o *outliers) run(stop <-chan struct{}) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-stop:
			return
		case <-o.wake:
		case <-timer.C:
		}
		if next := o.update(); next.IsZero() {
			timer.Stop()
		} else {
			timer.Reset(max(0, time.Until(next)))
		}
	}
}

// detectorUpdateDelay, multiplied by a pool's endpoint count, is the minimum interval between applying endpoint
// changes to the pool's outlier detector.
const detectorUpdateDelay = 100 * time.Microsecond

// update picks up endpoint changes, applies new ejections and expires old ones. It returns when to run again,
// or the zero Time.
func (o *outliers) update() (next time.Time) {
	o.mu.Lock() // first, so that a concurrent call cannot return before these changes are applied
	defer o.mu.Unlock()
	o.remoteMu.Lock()
	remote, ejectedFrom := o.remote, o.ejectedFrom
	o.remote, o.ejectedFrom = make(map[poolBackend]struct{}), make(map[string]struct{})
	o.remoteMu.Unlock()
	for name := range ejectedFrom {
		if g := o.detectors[name]; g != nil {
			g.pool.Refresh()
		}
	}
	for a := range remote {
		o.applyRemote(a)
	}
	now := time.Now()
	for name, g := range o.detectors {
		if g.version != g.pool.EndpointsVersion() {
			if at := g.updated.Add(time.Duration(len(g.backends)) * detectorUpdateDelay); !at.After(now) {
				o.detect(name, g, g.pool, g.policy)
			} else if next.IsZero() || at.Before(next) {
				next = at
			}
		}
		if g.detector.Expire(now) {
			o.logger.Info("backends are no longer ejected", "pool", name)
			g.pool.Refresh()
			o.changed()
		}
		if at := g.detector.NextExpiry(); !at.IsZero() && (next.IsZero() || at.Before(next)) {
			next = at
		}
	}
	return next
}

// applyRemote applies other nodes' ejections of one backend. The caller holds mu.
func (o *outliers) applyRemote(a poolBackend) {
	g := o.detectors[a.pool]
	if g == nil || g.backends[a.backend] == nil || g.backends[a.backend].IsPerNode() { // older nodes publish these
		return
	}
	nodes, until := o.prober.RemoteEjections(a.key())
	r := g.detector.Record(a.backend)
	if r == nil || !g.detector.ObserveRemote(r, nodes, until, time.Now()) {
		return
	}
	g.pool.Refresh()
	o.logger.Info("backend is ejected", "pool", a.pool, "backend", g.backends[a.backend].Address(),
		"endpoint", g.backends[a.backend].Endpoint(), "reason", "other nodes have ejected it", "nodes", nodes, "until", until)
	o.changed()
}

func sum(a, b outlier.Totals) outlier.Totals {
	return outlier.Totals{Own: a.Own + b.Own, Remote: a.Remote + b.Remote, Capped: a.Capped + b.Capped}
}

// totals returns the totals of all detectors, including removed ones.
func (o *outliers) totals() outlier.Totals {
	o.mu.Lock()
	defer o.mu.Unlock()
	all := o.removed
	for _, g := range o.detectors {
		all = sum(all, g.detector.Totals())
	}
	return all
}
