// Package health runs active health checks and sets backend verdicts. Probes connect the way requests do,
// with the same TLS settings, and their results pass through the check's thresholds. A check is TCP (connect, send
// and expect), HTTP (expect a status), gRPC (call the health service) or WebSocket (ping).
//
// In a cluster, three nodes probe each backend and publish votes, and all nodes follow the majority; see
// package vote. A node relies on its own probes if they fail, if it is alone or receives no votes, and if
// the address is local to each node. A node that fails to
// connect for a request immediately avoids that backend, without affecting other nodes.
//
// Use a Prober's Watch, Unwatch, Failed and Served as the Added, Removed, Failed and Served hooks of
// upstream.Options. Report cluster changes with SetMembers and votes with Receive. Close the registry before
// the Prober.
package health

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/vote"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Options configure a Prober. The zero value is valid.
type Options struct {
	// Logger, if non-nil, logs health transitions.
	Logger *slog.Logger
	// Random returns a duration in [0, n), for n > 0. It is called concurrently. If nil, math/rand/v2 is
	// used.
	Random func(n time.Duration) time.Duration
	// Self is this node's name in the cluster, or "" for a standalone node.
	Self string
	// Publish, if non-nil, broadcasts a message of at most MaxMessage bytes to the other nodes' Receive. It
	// returns the signed message for SyncMessages, or "" if it cannot be relayed. It must not block or call
	// the prober.
	Publish func(message []byte) (signed string)
}

// Prober runs a node's health checks. It is safe for concurrent use.
type Prober struct {
	logger  *slog.Logger
	random  func(time.Duration) time.Duration
	self    string
	publish func(message []byte) (signed string)
	ctx     context.Context // canceled by Close
	cancel  context.CancelFunc
	counts  counts

	// mu guards the fields below and the marked fields of watch. It is not held while waiting for a
	// probe, setting a verdict or publishing.
	mu                 sync.Mutex
	watches            map[*upstream.Backend]*watch
	byKey              map[vote.Key]*watch
	closed             bool
	localFailureLogged time.Time // when logLocalFailure last wrote to the log
	clusterState
}

// NewProber returns a Prober with no backends.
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

// hasCheck reports whether c enables health checking.
func hasCheck(c *resourcev1.HealthCheck) bool {
	t := c.GetType()
	return t != resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_UNSPECIFIED && t != resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_NONE
}

// Kind describes a health check's settings, to distinguish health checks of the same address in logs. It omits
// headers and send, which may be secrets.
func Kind(c *resourcev1.HealthCheck) string {
	kind := strings.ToLower(strings.TrimPrefix(c.GetType().String(), "HEALTH_CHECK_TYPE_"))
	if c.GetPath() != "" && c.GetType() != resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_TCP {
		kind += " " + c.GetPath()
	}
	if c.GetHost() != "" {
		kind += " for " + c.GetHost()
	}
	if c.GetExpect() != "" {
		kind += " expecting " + clip(strconv.Quote(c.GetExpect()))
	}
	if c.GetPort() != 0 {
		kind += fmt.Sprint(" on port ", c.GetPort())
	}
	return kind
}

// Watch probes b until Unwatch or Close. A backend without a check becomes healthy immediately. Watch does
// nothing if b is already watched or the prober is closed.
//
// The first probe starts at a random time within a second, or within the interval if shorter, to avoid a
// burst after a large apply. Its result sets the verdict directly; thresholds apply from then on.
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
	w := p.startWatch(b)
	p.watches[b], p.byKey[w.key] = w, w
	p.expectVotes(w.key, time.Now())
}

// Unwatch stops probing b and waits for a running probe. No verdict is set afterwards. It must not be called from
// upstream.Options.Changed, because the probe's goroutine may be running the hook.
func (p *Prober) Unwatch(b *upstream.Backend) {
	p.mu.Lock()
	w := p.watches[b]
	delete(p.watches, b)
	if w != nil && p.byKey[w.key] == w {
		delete(p.byKey, w.key)
		p.table.Forget(w.key)
	}
	p.mu.Unlock()
	if w != nil {
		w.close()
	}
}

// Close stops all probes and waits for them.
func (p *Prober) Close() {
	p.mu.Lock()
	p.closed = true
	watches := p.watches
	p.watches = nil
	p.mu.Unlock()
	p.cancel()
	for _, w := range watches {
		w.close()
	}
}

// Failed records that a request could not connect to b. The node then prefers other backends until a local probe
// connects to b. Failed ignores backends without a health check, which would be avoided forever. It also ignores
// unhealthy backends, unless a fail-open pool uses them.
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
	p.logger.Log(p.ctx, level, "avoiding backend: a request could not connect",
		"backend", b.Address(), "endpoint", b.Endpoint(), "reason", reason)
	w.applyAvoid(p)
	w.task.wakeUp()
}

// Served records a successful request to an unhealthy backend and, if this node probes it, triggers a probe.
// Only probes change the verdict, since a backend may fail its check on purpose while still serving.
func (p *Prober) Served(b *upstream.Backend) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.watches[b]; w != nil {
		w.served = true
		w.task.wakeUp()
	}
}

// logInterval is the minimum interval between connect failure logs for a backend.
const logInterval = time.Minute

// Defaults for checks that do not come from a config file.
const (
	defaultInterval = 5 * time.Second
	defaultTimeout  = 2 * time.Second
)

// jitter varies interval by up to 10%, to spread out a standalone node's probes. In a cluster, probes are
// scheduled in fixed time slots instead.
func (p *Prober) jitter(interval time.Duration) time.Duration {
	return interval - interval/10 + p.random(interval/5+1)
}

func (p *Prober) logVerdict(b *upstream.Backend, before, v upstream.Verdict, basis Basis) {
	about := []any{"backend", b.Address(), "check", Kind(b.Spec().Check)}
	isEndpoint := b.Configured() != b
	if isEndpoint {
		about = append(about, "endpoint", b.Endpoint())
	}
	switch {
	case v.State == before.State:
		p.logger.Debug("backend is unhealthy for a different reason", append(about, "reason", v.Reason)...)
	case v.State == upstream.Unhealthy && b.IsUnready():
		p.logger.Debug("unready endpoint is unhealthy", append(about, "reason", v.Reason)...)
	case v.State == upstream.Unhealthy:
		p.logger.Warn("backend is unhealthy", append(about, "reason", v.Reason, "by", basis.String())...)
	case isEndpoint && before.State == upstream.Unknown: // endpoint churn is routine
		p.logger.Debug("backend is healthy", append(about, "by", basis.String())...)
	default:
		p.logger.Info("backend is healthy", append(about, "by", basis.String())...)
	}
}
