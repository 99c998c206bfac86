package health

import (
	"cmp"
	"container/list"
	"context"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/vote"
)

// connectFailure records that a local request could not connect.
type connectFailure struct {
	reason string // empty if there is no failure
	since  time.Time
}

// result is the outcome of the last probe.
type result uint8

const (
	unprobed result = iota
	passed
	failed
)

// watch is the state of a watched backend.
type watch struct {
	backend  *upstream.Backend
	local    bool // see [upstream.Backend.IsPerNode]
	key      vote.Key
	interval time.Duration

	task  task   // woken when its inputs change
	close func() // cancels a running probe and waits for it

	// Guarded by Prober.mu.
	verdict        upstream.Verdict
	basis          Basis
	served         bool // a request succeeded while the backend was unhealthy
	connectFailure connectFailure
	failureLogged  time.Time // when a connect failure was last logged
	latest         result
	probed         time.Time        // when the last regular probe finished
	ownVerdict     upstream.Verdict // local verdict, or Unknown without local probes
	role           role
	published      publishedVote // the vote as last published
	pending        bool          // the vote awaits publication
	element        *list.Element
}

// publishedVote is a vote and when it was published.
type publishedVote struct {
	vote vote.Vote
	at   time.Time
}

// startWatch starts watching b. The caller holds p.mu.
func (p *Prober) startWatch(b *upstream.Backend) *watch {
	w := &watch{backend: b, local: b.IsPerNode(), key: b.Identity(), interval: intervalOf(b), verdict: b.Verdict()}
	t := &watchLoop{
		watch: w, target: newTarget(b), state: probeState{interval: w.interval, verdict: w.verdict, eager: b.Spec().TCP},
	}
	ctx, cancel := context.WithCancel(p.ctx)
	w.close = func() {
		cancel()
		w.task.stop()
		p.stopProbing(w)
		t.target.close()
	}
	w.task.start(func() time.Time { return t.step(ctx, p) })
	return w
}

func intervalOf(b *upstream.Backend) time.Duration {
	return max(time.Millisecond, cmp.Or(max(0, b.Spec().Check.GetInterval().AsDuration()), defaultInterval))
}

// applyAvoid updates whether pools avoid the backend. It holds the lock so that the newest value wins, which
// is safe because Backend.Avoid calls no hooks.
func (w *watch) applyAvoid(p *Prober) {
	p.mu.Lock()
	defer p.mu.Unlock()
	w.backend.Avoid(w.connectFailure.reason != "")
}

// watchLoop holds the part of a watch's state that is accessed only by the watch's own task.
type watchLoop struct {
	*watch
	target     *target
	state      probeState
	thresholds *thresholds // nil while not probing
	hasResult  bool        // a probe has finished since thresholds was created
	nextProbe  time.Time
	wasHealthy bool // the backend has ever been healthy
	// lastProbe and recheckPause implement the probe backoff while the backend is unhealthy. The backoff is
	// capped at the health check interval.
	lastProbe    time.Time
	recheckPause time.Duration
	// nextConnect, lastConnect and connectPause schedule connect probes after a connect failure.
	nextConnect, lastConnect time.Time
	connectPause             time.Duration
}

// firstConnectPause is the initial and minimum delay between connect probes. The delay doubles up to the health
// check interval. Without a delay, probes would run in a tight loop when requests fail but probes succeed
// because their timeouts differ.
const firstConnectPause = 100 * time.Millisecond

const (
	// firstRecheck is the delay before reprobing a backend that has just become unhealthy, or that is unhealthy
	// but has just passed a probe. The delay doubles up to the health check interval.
	firstRecheck = 500 * time.Millisecond
	// recheckSpacing, multiplied by the number of failing backends, is the minimum delay before an unhealthy
	// backend is reprobed early. This limits rechecks to 100 per second per node.
	recheckSpacing = 10 * time.Millisecond
)

// scheduleRecheck schedules an early probe of an unhealthy backend. passed is the result of the last probe.
func (t *watchLoop) scheduleRecheck(p *Prober, passed bool, now time.Time) {
	t.lastProbe = now
	if t.thresholds.verdict.State != upstream.Unhealthy {
		t.recheckPause = 0
		return
	}
	if passed || t.recheckPause == 0 {
		t.recheckPause = firstRecheck
	} else {
		t.recheckPause = backoff.Next(t.recheckPause, firstRecheck, t.interval)
	}
	pause := max(t.recheckPause, time.Duration(p.failingCount())*recheckSpacing)
	if early := now.Add(pause - pause/4 + p.random(pause/2+1)); pause < t.interval && early.Before(t.nextProbe) {
		t.nextProbe = early
	}
}

// probeAfterSuccess schedules an early probe if a request to the unhealthy backend succeeded, since it has
// probably recovered.
func (t *watchLoop) probeAfterSuccess(p *Prober, now time.Time) {
	if !p.takeServed(t.watch) || t.thresholds == nil || t.thresholds.verdict.State != upstream.Unhealthy {
		return
	}
	early := t.lastProbe.Add(firstRecheck)
	if early.Before(now) {
		early = now
	}
	if early.Before(t.nextProbe) {
		t.nextProbe = early
	}
}

// step runs a probe if one is due, and returns when to run again. If a probe takes longer than the health check
// interval, the next probe starts immediately.
func (t *watchLoop) step(ctx context.Context, p *Prober) (next time.Time) {
	now := time.Now()
	t.probeAfterSuccess(p, now)
	if t.due(now) {
		if !t.probe(ctx, p) {
			return time.Time{}
		}
		now = time.Now()
	}
	return t.update(p, now)
}

// due reports whether it is time for a probe.
func (t *watchLoop) due(now time.Time) bool {
	return !t.nextProbe.IsZero() && !now.Before(t.nextProbe) || !t.nextConnect.IsZero() && !now.Before(t.nextConnect)
}

// probe runs one health check probe and returns false if the watch was canceled. Only periodic probes count
// toward the health thresholds, which assume that results are one interval apart.
func (t *watchLoop) probe(ctx context.Context, p *Prober) bool {
	begin := time.Now()
	regular := !t.nextProbe.IsZero() && !begin.Before(t.nextProbe)
	failure := p.connectFailureOf(t.watch)
	if !regular {
		t.lastConnect = begin
	}
	p.counts.countProbe(regular)
	try := t.target.probeOnce
	// If probes connect differently, passing the check does not show that requests can connect.
	dialsDifferently := t.target.check.GetPort() != 0 || t.backend.ChecksOverTLS() != (t.backend.Spec().TLS != nil)
	if !regular && (dialsDifferently || t.usedUnhealthy()) {
		try = t.target.connectOnce
	}
	reason, local := try(ctx)
	if ctx.Err() != nil {
		return false
	}
	now := time.Now()
	if local {
		p.logLocalFailure(reason, now)
	}
	if regular {
		t.nextProbe = p.nextProbe(t.watch, begin, !t.hasResult)
		if t.nextProbe.Before(now) {
			t.nextProbe = now
		}
	}
	if regular && !local {
		t.thresholds.observe(reason, now)
		if t.thresholds.verdict.State == upstream.Unhealthy && t.backend.IsUnready() {
			t.wasHealthy, t.thresholds.wasHealthy = false, false // it returns like a new endpoint
		}
		t.hasResult = true
		p.recordResult(t.watch, reason == "")
		t.scheduleRecheck(p, reason == "", now)
	}
	t.updateConnectFailure(p, failure, reason == "" && !(regular && dialsDifferently), now)
	return true
}

// usedUnhealthy reports whether the backend is unhealthy but still receives requests from a fail-open pool.
func (t *watchLoop) usedUnhealthy() bool {
	return t.state.verdict.State == upstream.Unhealthy && t.backend.FailsOpen()
}

// logLocalFailure logs that this machine cannot run health probes. The last results remain in effect but are not
// republished, so other nodes soon take over the probing.
func (p *Prober) logLocalFailure(reason string, now time.Time) {
	p.mu.Lock()
	quiet := now.Sub(p.localFailureLogged) < logInterval
	if !quiet {
		p.localFailureLogged = now
	}
	p.mu.Unlock()
	if !quiet {
		p.logger.Error("cannot run health probes: this machine is out of resources; verdicts are unchanged", "reason", reason)
	}
}

// updateConnectFailure clears the connect failure if the probe has connected, and otherwise schedules the
// next connect probe. failure is the state from before the probe.
func (t *watchLoop) updateConnectFailure(p *Prober, failure connectFailure, reached bool, now time.Time) {
	switch {
	case failure.reason == "":
	case reached:
		p.clearConnectFailure(t.watch, failure)
		t.nextConnect = time.Time{}
	case !t.nextConnect.IsZero() && !now.Before(t.nextConnect):
		t.connectPause = backoff.Next(t.connectPause, firstConnectPause, t.interval)
		t.nextConnect = now.Add(t.connectPause)
	}
}

// update decides whether to probe, updates the verdict and publishes votes. It returns when to run again, or
// zero to wait for a change.
func (t *watchLoop) update(p *Prober, now time.Time) (until time.Time) {
	s, failure := p.inputsFor(t.watch, t.ownVerdict(), now)
	before := t.state.verdict
	probing, until := t.state.step(s)
	t.wasHealthy = t.wasHealthy || t.state.verdict.State == upstream.Healthy
	t.startOrStop(p, probing, now)
	again := t.scheduleConnect(failure, now)
	messages, later := p.record(t.watch, &t.state, t.ownVerdict(), now)
	if v := t.state.verdict; v.State != before.State || v.Reason != before.Reason {
		p.logVerdict(t.backend, before, v, t.state.basis)
		p.counts.countDecision(before.State != v.State, t.state.basis)
		t.backend.SetVerdict(v)
	}
	p.send(messages)
	for _, at := range []time.Time{t.nextProbe, t.nextConnect, again, later} {
		if !at.IsZero() && (until.IsZero() || at.Before(until)) {
			until = at
		}
	}
	return until
}

// ownVerdict returns the local verdict, or Unknown if there is none.
func (t *watchLoop) ownVerdict() upstream.Verdict {
	if !t.hasResult {
		return upstream.Verdict{}
	}
	return t.thresholds.verdict
}

// startOrStop starts or stops probing.
func (t *watchLoop) startOrStop(p *Prober, probing bool, now time.Time) {
	switch {
	case probing && t.thresholds == nil:
		t.thresholds, t.hasResult = newThresholds(t.target.check, t.state.verdict), false
		t.thresholds.wasHealthy = t.thresholds.wasHealthy || t.wasHealthy
		spread := min(t.interval, firstProbe)
		// Clients are waiting for the first verdict, or for an edited check to end an inherited one.
		if t.backend.Spec().TCP || t.state.verdict.State == upstream.Unhealthy && t.state.basis == Nothing {
			spread = min(spread, time.Duration(1+p.watchCount())*time.Millisecond)
		}
		t.nextProbe = now.Add(p.random(spread))
	case !probing && t.thresholds != nil:
		t.thresholds, t.hasResult, t.nextProbe = nil, false, time.Time{}
		p.stopProbing(t.watch)
	}
}

// scheduleConnect starts or stops connect probes according to failure. It returns the time of the next
// evaluation, or the zero Time to wait for a state change.
func (t *watchLoop) scheduleConnect(failure connectFailure, now time.Time) (again time.Time) {
	switch {
	case failure.reason == "":
		t.nextConnect, t.connectPause = time.Time{}, 0
	case t.state.verdict.State == upstream.Unhealthy && !t.usedUnhealthy():
		// The backend gets no requests, so no probe is needed. It remains avoided in case a pool fails open.
		t.nextConnect, t.connectPause = time.Time{}, 0
		return now.Add(t.interval)
	case t.nextConnect.IsZero():
		t.nextConnect, t.connectPause = now, 0
		if earliest := t.lastConnect.Add(firstConnectPause); now.Before(earliest) {
			t.nextConnect = earliest
		}
	}
	return time.Time{}
}
