package acme

import (
	"context"
	"crypto/x509"
	"errors"
	"sync"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/control/longlock"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	// maxIdle limits how long Run sleeps, because timers do not advance while a machine is suspended.
	maxIdle = time.Minute
	// passPause is the pause between two passes over all names, per 100 names. It keeps the passes' share of the CPU
	// independent of the number of names.
	passPause = 20 * time.Millisecond
)

// Engine obtains and renews certificates. It is safe for concurrent use.
type Engine struct {
	options   Options
	clock     clock
	ariSpread time.Duration
	wake      chan struct{} // capacity 1

	tokenMu sync.Mutex // serializes creating the pre-check token
	// recordCheckMu serializes dns-01 pre-checks, which would otherwise queue ahead of orders at
	// the DNS provider.
	recordCheckMu longlock.Mutex

	mu           sync.Mutex // guards the fields below and the values of names
	clients      map[CA]*caClient
	names        map[string]*nameState
	settings     Settings // of the last pass
	onlyLocal    bool
	jobs, checks queue
	// pacedUntil is the earliest time of the next order for a listed name. Until then, the other names that wait
	// for the pace need no job.
	pacedUntil time.Time
	// storeProblem is the last store write error, or empty after a successful write. No job starts before
	// storeRetryAt.
	storeProblem string
	storeRetryAt time.Time
}

// nameState is the leader's in-memory state for a name. Anything that must survive an election is in the
// store.
type nameState struct {
	certificate []byte // the stored entry that origin and renewal were derived from
	origin      origin
	renewal     renewal
	localEntry  []byte // the stored entry that localLeaf was parsed from
	localLeaf   *x509.Certificate

	need      need
	check     checkState
	cancel    context.CancelFunc // non-nil while a job or pre-check runs
	digest    []byte             // settings digest of the last pass that found the name idle
	notBefore time.Time          // earliest start of the next job
	waitsFor  string             // user-visible reason for notBefore; may be empty
}

// New returns an idle engine.
func New(o Options) *Engine {
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.dns == nil {
		o.dns = systemNetwork{}
	}
	if o.hosts == nil {
		o.hosts = systemNetwork{}
	}
	e := &Engine{
		options: o, ariSpread: ariSpread, wake: make(chan struct{}, 1),
		clients: map[CA]*caClient{}, names: map[string]*nameState{},
	}
	e.jobs, e.checks = queue{limit: maxJobs, run: e.runJob}, queue{limit: maxChecks, run: e.runCheck}
	e.clock.local, e.clock.logger = o.Now, o.Logger
	return e
}

// Run obtains and renews certificates until ctx is canceled. The caller must cancel ctx when this control
// node loses leadership. Run may be called again after it returns.
func (e *Engine) Run(ctx context.Context) { e.run(ctx, false) }

// RunLocal is like [Engine.Run], but handles only the names of the local CA. It contacts no ACME
// server or DNS provider.
func (e *Engine) RunLocal(ctx context.Context) { e.run(ctx, true) }

func (e *Engine) run(ctx context.Context, onlyLocal bool) {
	e.mu.Lock()
	e.onlyLocal = onlyLocal
	e.mu.Unlock()

	var jobs sync.WaitGroup
	defer e.reset()
	defer jobs.Wait()
	for ctx.Err() == nil {
		changed := e.options.Changed()
		next, names := e.startDue(ctx, &jobs)
		timer := time.NewTimer(min(next, maxIdle))
		_ = backoff.Sleep(ctx, time.Duration(names/100)*passPause) // the loop checks ctx
		select {
		case <-changed:
		case <-e.wake:
		case <-timer.C:
		case <-ctx.Done():
		}
		timer.Stop()
	}
}

// Wake tells the engine that the settings have changed without a change to the store.
func (e *Engine) Wake() {
	select {
	case e.wake <- struct{}{}:
	default:
	}
}

// ErrNotManaged is returned by [Engine.Renew] for a name that is not in the settings.
var ErrNotManaged = errors.New("certificate is not managed by ssl.acme or ssl.local_ca")

// Renew schedules an immediate order for a name and resets its backoff. It does not wait for the order or
// interrupt one that is in progress.
func (e *Engine) Renew(ctx context.Context, name string) error {
	settings, _ := e.options.Settings()
	e.mu.Lock()
	need := e.knownNames(settings)[name]
	e.mu.Unlock()
	if need == unneeded || need == overLimit {
		return ErrNotManaged
	}
	stored, order := e.entry(orderPrefix+name), &storev1.AcmeOrder{}
	if _, err := stored.read(order); err != nil {
		order.Reset()
	}
	e.mu.Lock()
	running := false
	if n := e.names[name]; n != nil {
		running, n.notBefore, n.waitsFor = n.cancel != nil, time.Time{}, ""
	}
	for _, ca := range e.clients {
		ca.resume()
	}
	e.mu.Unlock()
	defer e.Wake()
	if running && order.GetKey() != nil && !order.GetNextAttempt().AsTime().After(e.clock.now()) {
		return nil
	}
	// Abandon any pending order, since it may be why the operator requested the renewal.
	return stored.write(ctx, &storev1.AcmeOrder{
		Forced: true, SettingsDigest: settings.digest(), RecordName: order.GetRecordName(), RecordValue: order.GetRecordValue(),
	})
}

// client returns the shared client for a CA.
func (e *Engine) client(ca CA) *caClient {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.clients[ca] == nil {
		e.clients[ca] = e.newClient(ca)
	}
	return e.clients[ca]
}

// reset drops the leader's in-memory state.
func (e *Engine) reset() {
	e.mu.Lock()
	defer e.mu.Unlock()
	clear(e.names)
	e.jobs.due, e.checks.due = nil, nil
	e.storeProblem, e.storeRetryAt = "", time.Time{}
	for _, ca := range e.clients {
		ca.api.HTTPClient.CloseIdleConnections()
	}
	clear(e.clients)
}

// reportStore records a store write error, or clears the recorded error if problem is empty. It logs an error
// only if it differs from the previous error.
func (e *Engine) reportStore(problem string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if problem != "" {
		e.storeRetryAt = e.clock.now().Add(storeRetry)
	}
	if problem != "" && problem != e.storeProblem {
		e.options.Logger.Error("certificate orders are suspended: cannot write to the store", "error", problem)
	}
	e.storeProblem = problem
}

// delay postpones a name's next job without writing to the store.
func (e *Engine) delay(name string, until time.Time, reason string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if n := e.names[name]; n != nil {
		n.notBefore, n.waitsFor = until, reason
		if reason == waitingForPace && n.need == listed {
			e.pacedUntil = until
		}
	}
}
