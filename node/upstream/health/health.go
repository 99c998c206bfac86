// Package health probes backends and sets their verdicts. One goroutine for each backend connects to it like requests do, with
// the same TLS settings, and applies the thresholds of its check.
//
// The type of a check is TCP (connect), HTTP (expect a status), gRPC (call the health service) or WebSocket (send a ping).
//
// In a cluster, three nodes probe each backend and publish their votes, and all nodes follow the majority. Package vote selects
// the probers and counts the votes. A node that is alone, or receives no votes, uses its own probes. If a node's own request
// cannot connect to a backend, the node avoids that backend at once; other nodes are not affected.
//
// The package does not select backends for requests: the pools of package upstream do, by the verdict. It does not see how
// connected requests end, and does not transport votes between nodes.
//
// Order of calls: NewProber. Watch, Unwatch, Failed and Served are the hooks Added, Removed, Failed and Served of
// upstream.Options, so a backend is probed from its first Acquire to its last Release. SetMembers and Receive for changes in the
// cluster. At the end the registry's Close, then Prober.Close.
package health

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/vote"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Options of a Prober. The zero value works.
type Options struct {
	// Logs each change between healthy and unhealthy. Nil: no logging.
	Logger *slog.Logger
	// Returns a random duration in [0, n); n is above 0. Called concurrently. Nil: math/rand/v2.
	Random func(n time.Duration) time.Duration
	// Self is this node's name in the cluster. Empty: the node is alone.
	Self string
	// Publish sends a message of at most MaxMessage bytes to all other nodes, which pass it to Receive. It returns the message
	// with this node's signature, for SyncMessages; "": it cannot be passed on. Probing goroutines call it, so it must not block
	// or call the prober. Nil: nothing is published.
	Publish func(message []byte) (signed string)
}

// Prober owns the probing goroutines. Its methods may be called concurrently.
type Prober struct {
	logger  *slog.Logger
	random  func(time.Duration) time.Duration
	self    string
	publish func(message []byte) (signed string)
	ctx     context.Context // ends with Close
	cancel  context.CancelFunc
	counts  counts

	// mu guards the fields below and the fields of watch that say so. It is not held while a goroutine is awaited, a verdict is set
	// or a message is published.
	mu                 sync.Mutex
	watches            map[*upstream.Backend]*watch
	byKey              map[vote.Key]*watch
	closed             bool
	localFailureLogged time.Time // when logLocalFailure last wrote to the log
	clusterState
}

// NewProber returns a prober that watches nothing.
func NewProber(o Options) *Prober {
	p := &Prober{
		logger: o.Logger, random: o.Random, self: o.Self, publish: o.Publish,
		watches: make(map[*upstream.Backend]*watch), byKey: make(map[vote.Key]*watch), clusterState: newClusterState(),
	}
	if p.logger == nil {
		p.logger = slog.New(slog.DiscardHandler)
	}
	if p.random == nil {
		p.random = rand.N[time.Duration]
	}
	if p.publish == nil {
		p.publish = func([]byte) string { return "" }
	}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	return p
}

// hasCheck reports whether there is anything to probe.
func hasCheck(c *resourcev1.HealthCheck) bool {
	t := c.GetType()
	return t != resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_UNSPECIFIED && t != resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_NONE
}

// Kind returns the type of a check and its path. It distinguishes the checks of one address in logs.
func Kind(c *resourcev1.HealthCheck) string {
	kind := strings.ToLower(strings.TrimPrefix(c.GetType().String(), "HEALTH_CHECK_TYPE_"))
	if c.GetPath() != "" && c.GetType() != resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_TCP {
		kind += " " + c.GetPath()
	}
	return kind
}

// Watch probes b by the check of its Spec until Unwatch or Close. A backend without a check is healthy at once. Watch does nothing if
// b is already watched or the prober is closed.
//
// The first probe starts at a random time within a second, or within the interval if that is shorter, so that an apply with a
// thousand backends does not probe all of them at once. Its result decides alone; after that the thresholds apply.
func (p *Prober) Watch(b *upstream.Backend) {
	if !hasCheck(b.Spec().Check) {
		b.SetVerdict(upstream.Verdict{State: upstream.Healthy, Since: time.Now()})
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed || p.watches[b] != nil {
		return
	}
	ctx, cancel := context.WithCancel(p.ctx)
	w := newWatch(b, cancel)
	p.watches[b], p.byKey[w.key] = w, w
	p.table.Expect(w.key)
	go func() {
		defer close(w.done)
		w.run(ctx, p)
	}()
}

// Unwatch stops probing b and waits for its goroutine. No verdict is set afterwards. It must not be called from
// upstream.Options.Changed, because that goroutine may be running the hook.
func (p *Prober) Unwatch(b *upstream.Backend) {
	p.mu.Lock()
	w := p.watches[b]
	delete(p.watches, b)
	if w != nil && p.byKey[w.key] == w {
		delete(p.byKey, w.key)
		p.table.Forget(w.key)
	}
	p.mu.Unlock()
	if w == nil {
		return
	}
	w.cancel()
	<-w.done
}

// Close stops all probing and waits for it.
func (p *Prober) Close() {
	p.mu.Lock()
	p.closed = true
	watches := p.watches
	p.watches = nil
	p.mu.Unlock()
	p.cancel()
	for _, w := range watches {
		<-w.done
	}
}

// Failed records that a request could not connect to b. This node then avoids b, where a pool has another backend, until one of
// its own probes connects. Failed does nothing for a backend without a check, because no probe would end the avoidance. It also
// does nothing for an unhealthy backend, unless a pool that fails open uses it.
func (p *Prober) Failed(b *upstream.Backend, err error) {
	p.mu.Lock()
	w := p.watches[b]
	if w == nil || w.connectFailure.reason != "" || w.verdict.State == upstream.Unhealthy && !b.FailsOpen() {
		p.mu.Unlock()
		return
	}
	now := time.Now()
	w.connectFailure = connectFailure{reason: reasonFor(err, now), since: now}
	reason, level := w.connectFailure.reason, slog.LevelInfo
	if now.Sub(w.failureLogged) < logInterval {
		level = slog.LevelDebug
	} else {
		w.failureLogged = now
	}
	p.mu.Unlock()
	p.counts.connectFailures.Add(1)
	p.logger.Log(p.ctx, level, "avoiding backend: a request could not connect", "backend", b.Address(), "reason", reason)
	w.applyAvoid(p)
	w.wakeUp()
}

// Served records that a request to an unhealthy backend has succeeded. If this node probes the backend, it does so at once. Only
// probes change the verdict: a backend may serve some requests and fail its check on purpose.
func (p *Prober) Served(b *upstream.Backend) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.watches[b]; w != nil {
		w.served = true
		w.wakeUp()
	}
}

// logInterval is the minimum time between two log messages about connect failures of one backend.
const logInterval = time.Minute

// Defaults for checks that were not made from a document.
const (
	defaultInterval = 5 * time.Second
	defaultTimeout  = 2 * time.Second
)

// jitter returns the interval, changed by up to 10 %, so that the probes of many backends spread out. It is for a node that is
// alone. In a cluster, probes have slots.
func (p *Prober) jitter(interval time.Duration) time.Duration {
	return interval - interval/10 + p.random(interval/5+1)
}

func (p *Prober) logVerdict(b *upstream.Backend, before, v upstream.Verdict, source Source) {
	check := Kind(b.Spec().Check)
	switch {
	case v.State == before.State:
		p.logger.Debug("backend is unhealthy for another reason", "backend", b.Address(), "check", check, "reason", v.Reason)
	case v.State == upstream.Unhealthy:
		p.logger.Warn("backend is unhealthy", "backend", b.Address(), "check", check, "reason", v.Reason, "by", source.String())
	default:
		p.logger.Info("backend is healthy", "backend", b.Address(), "check", check, "by", source.String())
	}
}
