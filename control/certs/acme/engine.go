package acme

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// maxJobs is how many names are worked on at a time. Most of the time is spent waiting for the authority.
const maxJobs = 10

// Engine gets and renews the certificates. It is safe for concurrent use.
type Engine struct {
	options      Options
	clock        clock
	pollInterval time.Duration // of orders and authorizations, unless the authority names one; 0: 250 ms
	adviceSpread time.Duration

	mu          sync.Mutex // guards the fields below
	authorities map[Authority]*authority
	names       map[string]*name // those that a run has looked at
	ended       chan struct{}    // receives a value when a job ends; capacity 1
	// storeProblem is why the store refused the last write; empty: it did not. No job begins before storeRetryAt.
	storeProblem string
	storeRetryAt time.Time
}

// name is what the leader remembers of a name. The store has everything that must not be lost.
type name struct {
	certificate []byte // the stored entry that renewal was made of
	renewal     renewal
	busy        bool
	notBefore   time.Time // no job before this time
	waitsFor    string    // why, for people; empty: it is no problem
}

// New returns an engine that has not begun to work.
func New(o Options) *Engine {
	if o.Now == nil {
		o.Now = time.Now
	}
	e := &Engine{
		options: o, adviceSpread: adviceSpread,
		authorities: map[Authority]*authority{}, names: map[string]*name{}, ended: make(chan struct{}, 1),
	}
	e.clock.local, e.clock.logger = o.Now, o.Logger
	return e
}

// maxIdle is how long Run sleeps at most: timers do not advance while a machine is suspended.
const maxIdle = time.Minute

// Run works until ctx ends, which must happen when this control no longer leads. It may be called again afterwards, but not concurrently.
func (e *Engine) Run(ctx context.Context) {
	var jobs sync.WaitGroup
	defer e.forget()
	defer jobs.Wait()
	for ctx.Err() == nil {
		changed := e.options.Changed()
		timer := time.NewTimer(min(e.startDue(ctx, &jobs), maxIdle))
		select {
		case <-changed:
		case <-e.ended:
		case <-timer.C:
		case <-ctx.Done():
		}
		timer.Stop()
	}
}

// startDue starts a job for each name that is due, up to maxJobs together, and returns when the next one is.
func (e *Engine) startDue(ctx context.Context, jobs *sync.WaitGroup) time.Duration {
	settings, known := e.options.Settings()
	if !known {
		return maxIdle
	}
	now := e.clock.now()
	needed := make(map[string]bool, len(settings.Names))
	for _, n := range settings.Names {
		needed[n] = true
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if wait := e.storeRetryAt.Sub(now); wait > 0 {
		return wait
	}
	busy, next := 0, maxIdle
	type task struct {
		of string
		at time.Time
	}
	var due []task
	for of := range e.knownNames(needed) {
		n := e.names[of]
		if n == nil {
			n = &name{}
			e.names[of] = n
		}
		if n.busy {
			busy++
			continue
		}
		if at := e.dueAt(of, n, needed[of], now); at.After(now) {
			next = min(next, at.Sub(now))
		} else {
			due = append(due, task{of, at})
		}
	}
	// Names without a certificate have no date and come first, then those that have waited longest.
	slices.SortFunc(due, func(a, b task) int {
		if c := a.at.Compare(b.at); c != 0 {
			return c
		}
		return strings.Compare(a.of, b.of)
	})
	for _, t := range due[:min(len(due), max(maxJobs-busy, 0))] {
		n := e.names[t.of]
		n.busy = true
		jobs.Go(func() {
			e.work(ctx, t.of, needed[t.of], settings)
			e.mu.Lock()
			n.busy = false
			e.mu.Unlock()
			select {
			case e.ended <- struct{}{}:
			default:
			}
		})
	}
	return next
}

// knownNames returns the needed names and those that the store has something about. The caller holds mu.
func (e *Engine) knownNames(needed map[string]bool) map[string]bool {
	known := maps.Clone(needed)
	for _, prefix := range []string{certificatePrefix, orderPrefix, challengePrefix} {
		for key := range e.options.Store.All(prefix) {
			known[strings.TrimPrefix(key, prefix)] = true
		}
	}
	maps.DeleteFunc(e.names, func(of string, n *name) bool { return !known[of] && !n.busy })
	return known
}

// dueAt returns when a name needs a job: the zero time if it has never had a certificate. The caller holds mu.
func (e *Engine) dueAt(of string, n *name, needed bool, now time.Time) time.Time {
	if n.notBefore.After(now) {
		return n.notBefore
	}
	order := &storev1.AcmeOrder{}
	if found, err := e.entry(orderPrefix + of).read(order); found && err == nil {
		switch {
		case !needed && order.GetUnneededSince() != nil:
			return order.GetUnneededSince().AsTime().Add(keepUnneeded)
		case order.GetNextAttempt() != nil:
			// Another leader's clock may have set a time that is far away.
			if at := order.GetNextAttempt().AsTime(); at.Before(now.Add(maxRetryAfter)) {
				return at
			}
			return now
		}
		return time.Time{}
	}
	if !needed {
		return time.Time{}
	}
	stored := e.options.Store.Get(certificatePrefix + of)
	if stored == nil {
		return time.Time{}
	}
	if !sameValue(n.certificate, stored) {
		leaf, _ := leafOf(stored)
		if leaf == nil {
			return time.Time{}
		}
		if n.renewal.serial != leaf.SerialNumber.String() {
			n.renewal = scheduled(leaf, now, e.adviceSpread)
		}
		n.certificate = stored
	}
	if n.renewal.askAt.Before(n.renewal.at) {
		return n.renewal.askAt
	}
	return n.renewal.at
}

// sameValue reports whether two stored values are the same slice: the store never modifies a value.
func sameValue(a, b []byte) bool { return len(a) == len(b) && len(a) > 0 && &a[0] == &b[0] }

// authority returns the authority in use for these settings.
func (e *Engine) authority(a Authority) *authority {
	e.mu.Lock()
	defer e.mu.Unlock()
	used := e.authorities[a]
	if used == nil {
		used = e.newAuthority(a)
		e.authorities[a] = used
	}
	return used
}

// forget drops what only the leader knows.
func (e *Engine) forget() {
	e.mu.Lock()
	defer e.mu.Unlock()
	clear(e.names)
	e.storeProblem, e.storeRetryAt = "", time.Time{}
	for _, a := range e.authorities {
		a.close()
	}
	clear(e.authorities)
}

// reportStore records whether the store accepts writes. It logs a problem once.
func (e *Engine) reportStore(problem string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if problem != "" {
		e.storeRetryAt = e.clock.now().Add(storeRetry)
	}
	if problem != "" && problem != e.storeProblem {
		e.options.Logger.Error("certificates wait, because control cannot store them", "error", problem)
	}
	e.storeProblem = problem
}

// delay lets a name wait without a stored reason.
func (e *Engine) delay(of string, until time.Time, why string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if n := e.names[of]; n != nil {
		n.notBefore, n.waitsFor = until, why
	}
}
