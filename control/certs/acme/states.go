package acme

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// State is the issuance status of a name's certificate.
type State struct {
	Name string
	// Issued reports whether a certificate has been issued.
	Issued bool
	// Local reports whether the name belongs to the local CA.
	Local bool
	// Covered reports whether an unexpired certificate file covers the name.
	Covered bool
	// Failed reports whether the last attempt failed.
	Failed bool
	// Waiting reports whether a listed name has failed its pre-check, or does not fit in the store.
	Waiting bool
	// Reason describes the failure and how to fix it, or the cause of a delay.
	Reason string
	// Next is the time of the next retry, or zero if none is scheduled.
	Next time.Time
}

// Describe returns s.Reason, followed by the time of the next attempt if one is scheduled.
func (s State) Describe() string {
	if s.Next.IsZero() {
		return s.Reason
	}
	return joinClauses(s.Reason, "next attempt at "+s.Next.UTC().Format(time.RFC3339))
}

// States returns the state of every name that needs or has a certificate, sorted by name. Followers report
// only the stored state; the leader also reports the cause of any delay.
func (e *Engine) States() []State {
	settings, _ := e.options.Settings()
	waits, failedCheck := map[string]string{}, map[string]bool{}
	e.mu.Lock()
	known := e.knownNames(settings)
	for name, n := range e.names {
		waits[name], failedCheck[name] = n.waitsFor, n.check.failures > 0 && n.waitsFor != ""
		if e.storeProblem != "" {
			waits[name] = "cannot write to the store: " + e.storeProblem
		}
	}
	e.mu.Unlock()
	now := e.clock.now()
	var states []State
	for _, name := range slices.Sorted(maps.Keys(known)) {
		s, order := State{Name: name, Issued: e.options.Store.Get(CertificatePrefix+name) != nil}, &storev1.AcmeOrder{}
		ordering, err := e.entry(orderPrefix + name).read(order)
		if err != nil {
			order.Reset()
		}
		if at := storedDeadline(order.GetNextAttempt(), now); at.After(now) {
			s.Next = at
		}
		file, hasFile := settings.Replacements[name]
		s.Local = known[name] == local
		s.Covered = now.Before(file.Expires)
		var localErr error
		if s.Local {
			localErr = settings.Local.check(name, now)
		}

		switch {
		case localErr != nil:
			s.Failed, s.Reason = true, localErr.Error()
		case known[name] == unneeded && !s.Issued:
			continue
		case known[name] == unneeded && hasFile:
			s.Reason = "not renewed while a certificate file covers the name, until " + file.Due.Format(time.DateOnly)
		case known[name] == unneeded:
			if s.Reason = "not used by any route"; settings.List != nil {
				s.Reason = "not in the config or listed by hosts_url"
			}
			if e.options.StillServed != nil {
				s.Reason = cmp.Or(e.options.StillServed(name), s.Reason)
			}
			if since := order.GetUnneededSince(); since != nil {
				s.Reason += "; it will be removed on " + since.AsTime().Add(unusedRetention).Format(time.DateOnly)
			}
		case known[name] == overLimit:
			s.Waiting, s.Reason = true, fmt.Sprintf("waiting for unused certificates to be removed (limit %d names)", maxStoredNames)
		case failedCheck[name]:
			s.Waiting, s.Reason = true, waits[name]
		case order.GetReason() != "":
			s.Failed, s.Reason = true, order.GetReason()
		case waits[name] != "":
			s.Reason = waits[name]
		case !s.Issued:
			s.Reason = "order in progress"
		case ordering:
			s.Reason = "renewal in progress"
		}
		states = append(states, s)
	}
	return states
}
