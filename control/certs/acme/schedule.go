package acme

import (
	"bytes"
	"cmp"
	"context"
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
	// maxChecks limits concurrent pre-checks. They have their own queue, so that unresponsive hosts delay no order.
	maxChecks = 50
	// maxStoredNames bounds the names that a list can add to the store. A name takes up to two of the store's 20,000
	// entries, and a few kilobytes of its 64 MiB.
	maxStoredNames = 9000
)

// need is the reason why a name has or needs a certificate.
type need int

const (
	unneeded   need = iota // only store entries remain
	configured             // in Settings.Names, or a due replacement
	local                  // in Settings.Local
	listed                 // in Settings.List
	overLimit              // listed or local, but beyond maxStoredNames
)

// Job priorities, highest first.
const (
	priorityRenewal = iota
	priorityConfigured
	priorityListed
)

func priorityOf(need need, hasCertificate bool) int {
	switch {
	case need == local, hasCertificate && need != unneeded:
		return priorityRenewal
	case need == configured:
		return priorityConfigured
	}
	return priorityListed
}

// task is a name that is due for a job or a pre-check.
type task struct {
	name     string
	state    *nameState
	priority int
	at       time.Time
}

// queue holds the due tasks of one kind. Engine.mu guards it.
type queue struct {
	due            []task
	running, limit int
	run            func(ctx context.Context, name string, need need, settings Settings)
}

// startDue examines all names, replaces the queues with those that are due, and starts the first tasks. It returns
// the time until the next name is due, and the number of names.
func (e *Engine) startDue(ctx context.Context, jobs *sync.WaitGroup) (next time.Duration, names int) {
	settings, known := e.options.Settings()
	now, digest := e.clock.now(), settings.digest()
	e.mu.Lock()
	defer e.mu.Unlock()
	e.jobs.due, e.checks.due = nil, nil
	if !known {
		return maxIdle, 0
	}
	if wait := e.storeRetryAt.Sub(now); wait > 0 {
		return wait, 0
	}
	newPace := settings.OrdersPerHour != e.settings.OrdersPerHour
	if newPace {
		e.pacedUntil = time.Time{}
	}
	e.settings, next = settings, maxIdle
	for _, r := range settings.Replacements {
		if r.Due.After(now) {
			next = min(next, r.Due.Sub(now))
		}
	}
	for name, need := range e.knownNames(settings) {
		n := e.names[name]
		if n == nil {
			n = &nameState{}
			e.names[name] = n
		}
		stale := !bytes.Equal(n.digest, digest)
		if n.cancel != nil {
			if stale {
				n.cancel()
			}
			continue
		}
		if stale || need != n.need {
			n.notBefore, n.waitsFor, n.need, n.digest, n.check = time.Time{}, "", need, digest, checkState{}
		} else if newPace && n.waitsFor == waitingForPace {
			n.notBefore, n.waitsFor = time.Time{}, ""
		}
		at := n.notBefore
		switch {
		case need == overLimit, e.onlyLocal && need != local:
			continue
		case at.After(now):
		case need == unneeded:
			at = e.retireAt(name)
		case need == local:
			at = e.renewLocalAt(name, n, settings.Local, now)
		default:
			at = e.renewAt(name, n, settings.CAs, digest, now)
		}
		switch {
		case at.After(now):
			next = min(next, at.Sub(now))
		case n.check.wanted:
			e.checks.due = append(e.checks.due, task{name, n, n.check.failures, at})
		default:
			priority := priorityOf(need, e.options.Store.Get(CertificatePrefix+name) != nil)
			e.jobs.due = append(e.jobs.due, task{name, n, priority, at})
		}
	}
	for _, q := range []*queue{&e.jobs, &e.checks} {
		slices.SortFunc(q.due, func(a, b task) int {
			return cmp.Or(cmp.Compare(a.priority, b.priority), a.at.Compare(b.at), strings.Compare(a.name, b.name))
		})
		e.startQueued(ctx, jobs, q)
	}
	return next, len(e.names)
}

// startQueued starts tasks up to the queue's limit. Each task starts the next when it ends, without another pass
// over all names. The caller must hold mu.
func (e *Engine) startQueued(ctx context.Context, jobs *sync.WaitGroup, q *queue) {
	now := e.clock.now()
	for len(q.due) > 0 && q.running < q.limit && ctx.Err() == nil && !e.storeRetryAt.After(now) {
		t := q.due[0]
		q.due = q.due[1:]
		n := t.state
		if e.names[t.name] != n || t.priority == priorityListed && n.waitsFor == waitingForPace && e.pacedUntil.After(now) {
			continue
		}
		taskCtx, cancel := context.WithCancel(ctx)
		need, settings := n.need, e.settings
		n.cancel = cancel
		q.running++
		jobs.Go(func() {
			defer e.Wake()
			defer cancel()
			q.run(taskCtx, t.name, need, settings)
			e.mu.Lock()
			defer e.mu.Unlock()
			n.cancel = nil
			q.running--
			e.startQueued(ctx, jobs, q)
		})
	}
}

// knownNames returns the names that need a certificate or have stored entries, and drops the in-memory state of
// all other names. The caller must hold mu.
func (e *Engine) knownNames(settings Settings) map[string]need {
	known := make(map[string]need, len(e.names))
	for _, prefix := range []string{CertificatePrefix, orderPrefix, ChallengePrefix} {
		for key := range e.options.Store.All(prefix) {
			known[strings.TrimPrefix(key, prefix)] = unneeded
		}
	}
	for _, name := range settings.Names {
		known[name] = configured
	}
	now := e.clock.now()
	for name, r := range settings.Replacements {
		if !r.Due.After(now) {
			known[name] = configured
		}
	}
	if settings.Local != nil {
		addWithinLimit(known, settings.Local.Names, local)
	}
	if settings.List != nil {
		delete(known, checkName)
		e.addListed(known, settings.List)
	}
	maps.DeleteFunc(e.names, func(name string, n *nameState) bool {
		_, ok := known[name]
		return !ok && n.cancel == nil
	})
	return known
}

// addWithinLimit adds the names that have no other need to known.
func addWithinLimit(known map[string]need, names []string, as need) {
	for _, name := range names {
		switch need, stored := known[name]; {
		case need != unneeded:
		case stored || len(known) < maxStoredNames:
			known[name] = as
		default:
			known[name] = overLimit
		}
	}
}

// addListed adds a list's names to known. An incomplete list also claims every stored name that is
// not yet retired.
func (e *Engine) addListed(known map[string]need, list *List) {
	addWithinLimit(known, list.Names, listed)
	if list.Complete {
		return
	}
	for name, need := range known {
		if need == unneeded && !strings.HasPrefix(name, "*.") && e.retireAt(name).IsZero() &&
			!e.hasLocal(name) {
			known[name] = listed
		}
	}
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
