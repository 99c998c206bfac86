package health

import (
	"cmp"
	"container/list"
	"context"
	"time"

	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/vote"
)

// connectFailure records that a request of this node could not connect.
type connectFailure struct {
	reason string // empty: none
	since  time.Time
}

// result is the result of the newest probe.
type result uint8

const (
	unprobed result = iota
	passed
	failed
)

// watch is the state of one backend that is being watched.
type watch struct {
	backend  *upstream.Backend
	local    bool // the backend is a Unix socket: only this node can say how it is
	key      vote.Key
	interval time.Duration

	wake   chan struct{} // holds one signal: the inputs have changed
	cancel context.CancelFunc
	done   chan struct{} // closed when its goroutine has ended

	// Guarded by Prober.mu.
	verdict        upstream.Verdict
	source         Source
	served         bool // a request has succeeded although the backend is unhealthy
	connectFailure connectFailure
	failureLogged  time.Time // when a connect failure was last logged
	latest         result
	probed         time.Time        // when the newest regular probe ended
	ownVerdict     upstream.Verdict // the result of this node's probes; Unknown: it has none
	role           role
	published      publishedVote // the vote as last published
	pending        bool          // the vote has to be published
	element        *list.Element
}

// publishedVote is a vote and when it was published.
type publishedVote struct {
	vote vote.Vote
	at   time.Time
}

func newWatch(b *upstream.Backend, cancel context.CancelFunc) *watch {
	return &watch{
		backend: b, local: b.Spec().Socket != "", key: b.Identity(), interval: intervalOf(b), verdict: b.Verdict(),
		wake: make(chan struct{}, 1), cancel: cancel, done: make(chan struct{}),
	}
}

func intervalOf(b *upstream.Backend) time.Duration {
	return max(time.Millisecond, cmp.Or(max(0, b.Spec().Check.GetInterval().AsDuration()), defaultInterval))
}

func (w *watch) wakeUp() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// applyAvoid sets whether the pools avoid the backend. The lock is held during the call, so that concurrent calls end with the
// newest value. Backend.Avoid allows that, because it calls no hooks.
func (w *watch) applyAvoid(p *Prober) {
	p.mu.Lock()
	defer p.mu.Unlock()
	w.backend.Avoid(w.connectFailure.reason != "")
}

// watchLoop is the state of a watch's goroutine.
type watchLoop struct {
	*watch
	target     *target
	state      probeState
	thresholds *thresholds // nil: it does not probe
	hasResult  bool        // a probe has ended since thresholds was created
	nextProbe  time.Time
	wasHealthy bool // the backend was healthy at some time
	// While the backend is unhealthy: when the newest probe ended, and the pause before the next. The pause doubles up to the
	// interval.
	lastProbe    time.Time
	recheckPause time.Duration
	// After a connect failure: when to try a connection again, when it was last tried, and the pause after that.
	nextConnect, lastConnect time.Time
	connectPause             time.Duration
}

// firstConnectPause is the pause after the first connect probe. It doubles up to the interval, and two connect probes are never
// closer together. Otherwise, if requests fail and probes succeed because their timeouts differ, probes would run constantly.
const firstConnectPause = 100 * time.Millisecond

const (
	// firstRecheck is the pause before the next probe after a backend has become unhealthy or has passed a probe. It doubles up
	// to the interval.
	firstRecheck = 500 * time.Millisecond
	// recheckSpacing limits such probes to a hundred a second for the whole node: the pauses grow with the number of failing
	// backends.
	recheckSpacing = 10 * time.Millisecond
)

// scheduleRecheck schedules the next probe of an unhealthy backend before its interval has passed. passed is the result of the
// newest probe.
func (t *watchLoop) scheduleRecheck(p *Prober, passed bool, now time.Time) {
	t.lastProbe = now
	if t.thresholds.verdict.State != upstream.Unhealthy {
		t.recheckPause = 0
		return
	}
	if passed || t.recheckPause == 0 {
		t.recheckPause = firstRecheck
	} else {
		t.recheckPause = min(2*t.recheckPause, t.interval)
	}
	pause := max(t.recheckPause, time.Duration(p.failingCount())*recheckSpacing)
	if early := now.Add(pause - pause/4 + p.random(pause/2+1)); pause < t.interval && early.Before(t.nextProbe) {
		t.nextProbe = early
	}
}

// probeAfterSuccess schedules a probe at once if a request to the unhealthy backend has succeeded: the backend has probably
// returned.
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

// run is the goroutine of a watch. Probes of one backend never overlap. If one takes longer than the interval, the next follows
// at once.
func (w *watch) run(ctx context.Context, p *Prober) {
	t := watchLoop{watch: w, target: newTarget(w.backend), state: probeState{interval: w.interval, verdict: w.backend.Verdict()}}
	defer t.target.close()
	defer p.stopProbing(w)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		case <-w.wake:
		}
		now := time.Now()
		t.probeAfterSuccess(p, now)
		if t.due(now) {
			if !t.probe(ctx, p) {
				return
			}
			now = time.Now()
		}
		until := t.update(p, now)
		if until.IsZero() {
			timer.Stop()
			continue
		}
		timer.Reset(max(0, time.Until(until)))
	}
}

// due reports whether it is time for a probe.
func (t *watchLoop) due(now time.Time) bool {
	return !t.nextProbe.IsZero() && !now.Before(t.nextProbe) || !t.nextConnect.IsZero() && !now.Before(t.nextConnect)
}

// probe runs one probe. It returns false if the watch has ended meanwhile. Only regular probes count towards the thresholds,
// which are meant for results one interval apart.
func (t *watchLoop) probe(ctx context.Context, p *Prober) bool {
	begin := time.Now()
	regular := !t.nextProbe.IsZero() && !begin.Before(t.nextProbe)
	failure := p.connectFailureOf(t.watch)
	if !regular {
		t.lastConnect = begin
	}
	p.counts.countProbe(regular)
	try := t.target.probeOnce
	if !regular && t.usedUnhealthy() {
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
		t.nextProbe = p.nextProbe(t.watch, begin)
		if t.nextProbe.Before(now) {
			t.nextProbe = now
		}
	}
	if regular && !local {
		t.thresholds.observe(reason, now)
		t.hasResult = true
		p.recordResult(t.watch, reason == "")
		t.scheduleRecheck(p, reason == "", now)
	}
	t.updateConnectFailure(p, failure, reason == "", now)
	return true
}

// usedUnhealthy reports whether the backend is unhealthy and still gets requests, because a pool fails open.
func (t *watchLoop) usedUnhealthy() bool {
	return t.state.verdict.State == upstream.Unhealthy && t.backend.FailsOpen()
}

// logLocalFailure logs that this machine cannot probe. The last results stay valid here. They are not published again, so other
// nodes soon probe instead.
func (p *Prober) logLocalFailure(reason string, now time.Time) {
	p.mu.Lock()
	quiet := now.Sub(p.localFailureLogged) < logInterval
	if !quiet {
		p.localFailureLogged = now
	}
	p.mu.Unlock()
	if !quiet {
		p.logger.Error("cannot run health probes: this machine is out of resources; verdicts stay as they are", "reason", reason)
	}
}

// updateConnectFailure clears the connect failure if the probe has connected, and otherwise schedules the next connect probe.
// failure is the state from before the probe.
func (t *watchLoop) updateConnectFailure(p *Prober, failure connectFailure, reached bool, now time.Time) {
	switch {
	case failure.reason == "":
	case reached:
		p.clearConnectFailure(t.watch, failure)
		t.nextConnect = time.Time{}
	case !t.nextConnect.IsZero() && !now.Before(t.nextConnect):
		t.connectPause = min(max(firstConnectPause, 2*t.connectPause), t.interval)
		t.nextConnect = now.Add(t.connectPause)
	}
}

// update decides, from all current facts, whether to probe, what the verdict is and which votes to publish. It returns when to
// call it again; zero: after the next change.
func (t *watchLoop) update(p *Prober, now time.Time) (until time.Time) {
	s, failure := p.inputsFor(t.watch, t.ownVerdict(), now)
	before := t.state.verdict
	probing, until := t.state.step(s)
	t.wasHealthy = t.wasHealthy || t.state.verdict.State == upstream.Healthy
	t.startOrStop(p, probing, now)
	again := t.scheduleConnect(failure, now)
	messages, later := p.record(t.watch, &t.state, t.ownVerdict(), now)
	if v := t.state.verdict; v.State != before.State || v.Reason != before.Reason {
		p.logVerdict(t.backend, before, v, t.state.source)
		p.counts.countDecision(before.State != v.State, t.state.source)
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

// ownVerdict returns the result of this node's probes; Unknown: it has none.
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
		t.nextProbe = now.Add(p.random(min(t.interval, firstProbe)))
	case !probing && t.thresholds != nil:
		t.thresholds, t.hasResult, t.nextProbe = nil, false, time.Time{}
		p.stopProbing(t.watch)
	}
}

// scheduleConnect starts connect probes after a connect failure and stops them when it is over. It returns when to check again
// whether they are needed; zero: after the next change.
func (t *watchLoop) scheduleConnect(failure connectFailure, now time.Time) (again time.Time) {
	switch {
	case failure.reason == "":
		t.nextConnect, t.connectPause = time.Time{}, 0
	case t.state.verdict.State == upstream.Unhealthy && !t.usedUnhealthy():
		// The backend gets no requests, so no probe is needed. It stays avoided: otherwise a pool that then fails open would use
		// it at once.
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
