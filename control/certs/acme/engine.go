package acme

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	// maxJobs limits concurrent jobs, which spend most of their time waiting for the CA.
	maxJobs = 10
	// maxIdle limits how long Run sleeps, because timers do not advance while a machine is suspended.
	maxIdle = time.Minute
)

// Engine obtains and renews certificates. It is safe for concurrent use.
type Engine struct {
	options   Options
	clock     clock
	ariSpread time.Duration
	wake      chan struct{} // capacity 1

	mu      sync.Mutex // guards the fields below and the values of names
	clients map[CA]*caClient
	names   map[string]*nameState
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

	cancel    context.CancelFunc // non-nil while a job runs
	digest    []byte             // settings digest of the last job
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
	e := &Engine{
		options: o, ariSpread: ariSpread, wake: make(chan struct{}, 1),
		clients: map[CA]*caClient{}, names: map[string]*nameState{},
	}
	e.clock.local, e.clock.logger = o.Now, o.Logger
	return e
}

// Run obtains and renews certificates until ctx is canceled. The caller must cancel ctx when this control
// node loses leadership. Run may be called again after it returns.
func (e *Engine) Run(ctx context.Context) {
	var jobs sync.WaitGroup
	defer e.reset()
	defer jobs.Wait()
	for ctx.Err() == nil {
		changed := e.options.Changed()
		timer := time.NewTimer(min(e.startDue(ctx, &jobs), maxIdle))
		select {
		case <-changed:
		case <-e.wake:
		case <-timer.C:
		case <-ctx.Done():
		}
		timer.Stop()
	}
}

func (e *Engine) wakeUp() {
	select {
	case e.wake <- struct{}{}:
	default:
	}
}

// ErrNotManaged is returned by [Engine.Renew] for a name that is not in the settings.
var ErrNotManaged = errors.New("certificate is not managed by ssl.acme")

// Renew schedules an immediate order for a name and resets its backoff. It does not wait for the order or
// interrupt one that is in progress.
func (e *Engine) Renew(ctx context.Context, name string) error {
	settings, _ := e.options.Settings()
	if !slices.Contains(settings.Names, name) {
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
	defer e.wakeUp()
	if running && order.GetKey() != nil && !order.GetNextAttempt().AsTime().After(e.clock.now()) {
		return nil
	}
	// Abandon any pending order, since it may be why the operator requested the renewal.
	return stored.write(ctx, &storev1.AcmeOrder{
		Forced: true, SettingsDigest: settings.digest(), RecordName: order.GetRecordName(), RecordValue: order.GetRecordValue(),
	})
}

// startDue starts a job for each name that is due, up to maxJobs, and returns the time until the next name is due.
func (e *Engine) startDue(ctx context.Context, jobs *sync.WaitGroup) time.Duration {
	settings, known := e.options.Settings()
	if !known {
		return maxIdle
	}
	now, needed, digest := e.clock.now(), setOf(settings.Names), settings.digest()
	e.mu.Lock()
	defer e.mu.Unlock()
	if wait := e.storeRetryAt.Sub(now); wait > 0 {
		return wait
	}
	type task struct {
		name string
		at   time.Time
	}
	var due []task
	running, next := 0, maxIdle
	for name := range e.knownNames(needed) {
		n := e.names[name]
		if n == nil {
			n = &nameState{}
			e.names[name] = n
		}
		stale := !bytes.Equal(n.digest, digest)
		if n.cancel != nil {
			if running++; stale {
				n.cancel()
			}
			continue
		}
		if stale {
			n.notBefore, n.waitsFor = time.Time{}, ""
		}
		at := n.notBefore
		switch {
		case at.After(now):
		case needed[name]:
			at = e.renewAt(name, n, settings.CAs, digest, now)
		default:
			at = e.retireAt(name)
		}
		if at.After(now) {
			next = min(next, at.Sub(now))
		} else {
			due = append(due, task{name, at})
		}
	}
	// Names without a usable certificate have the zero time and go first.
	slices.SortFunc(due, func(a, b task) int { return cmp.Or(a.at.Compare(b.at), strings.Compare(a.name, b.name)) })
	for _, t := range due[:min(len(due), max(maxJobs-running, 0))] {
		n := e.names[t.name]
		ctx, cancel := context.WithCancel(ctx)
		n.cancel, n.digest = cancel, digest
		jobs.Go(func() {
			defer cancel()
			e.runJob(ctx, t.name, needed[t.name], settings)
			e.mu.Lock()
			n.cancel = nil
			e.mu.Unlock()
			e.wakeUp()
		})
	}
	return next
}

func setOf(names []string) map[string]bool {
	set := make(map[string]bool, len(names))
	for _, name := range names {
		set[name] = true
	}
	return set
}

// knownNames returns the names that need a certificate or have stored entries, and drops the in-memory state of
// all other names. The caller must hold mu.
func (e *Engine) knownNames(needed map[string]bool) map[string]bool {
	known := maps.Clone(needed)
	for _, prefix := range []string{CertificatePrefix, orderPrefix, ChallengePrefix} {
		for key := range e.options.Store.All(prefix) {
			known[strings.TrimPrefix(key, prefix)] = true
		}
	}
	maps.DeleteFunc(e.names, func(name string, n *nameState) bool { return !known[name] && n.cancel == nil })
	return known
}

// retireAt returns when the next cleanup job is due for a name that no longer needs a certificate. The zero time
// means that the job is due immediately.
func (e *Engine) retireAt(name string) time.Time {
	order := &storev1.AcmeOrder{}
	if _, err := e.entry(orderPrefix + name).read(order); err != nil || order.GetUnneededSince() == nil {
		return time.Time{}
	}
	return order.GetUnneededSince().AsTime().Add(unusedRetention)
}

// renewAt returns the time of the next job for a name that needs a certificate. The caller must hold mu.
func (e *Engine) renewAt(name string, n *nameState, cas []CA, digest []byte, now time.Time) time.Time {
	order := &storev1.AcmeOrder{}
	if found, err := e.entry(orderPrefix + name).read(order); found || err != nil {
		if !bytes.Equal(order.GetSettingsDigest(), digest) {
			return time.Time{}
		}
		return storedDeadline(order.GetNextAttempt(), now)
	}
	if stored := e.options.Store.Get(CertificatePrefix + name); !sameSlice(n.certificate, stored) {
		cert := parseCertificate(stored)
		if cert == nil {
			return time.Time{}
		}
		if n.renewal.serial != cert.leaf.SerialNumber.String() {
			n.renewal = defaultRenewal(cert.leaf, now, e.ariSpread)
		}
		n.certificate, n.origin = stored, cert.origin
	}
	switch {
	case n.origin.isLegacy() || n.origin.isOutdated(cas):
		return time.Time{}
	case n.renewal.checkAt.Before(n.renewal.at):
		return n.renewal.checkAt
	}
	return n.renewal.at
}

// sameSlice reports whether a and b are the same non-empty slice. The store never modifies a value in place.
func sameSlice(a, b []byte) bool { return len(a) == len(b) && len(a) > 0 && &a[0] == &b[0] }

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
	}
}
