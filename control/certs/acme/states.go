package acme

import (
	"fmt"
	"maps"
	"slices"
	"time"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// State is where a name is on the way to its certificate.
type State struct {
	Name string
	// Issued reports whether there is a certificate.
	Issued bool
	// Failed reports whether the last attempt failed. Reason says why, and what to do. For a name that has not failed, Reason is what it waits for.
	Failed bool
	Reason string
	// Next is when the next attempt begins; zero: now, or when the certificate is renewed.
	Next time.Time
}

// States returns the state of every name that needs a certificate or has one, sorted. The leader also knows what a name waits for; other controls know
// what is stored.
func (e *Engine) States() []State {
	needed := map[string]bool{}
	settings, _ := e.options.Settings()
	for _, of := range settings.Names {
		needed[of] = true
	}
	e.mu.Lock()
	known := e.knownNames(needed)
	waits := map[string]string{}
	for of, n := range e.names {
		waits[of] = n.waitsFor
		if e.storeProblem != "" {
			waits[of] = "control cannot store it: " + e.storeProblem
		}
	}
	e.mu.Unlock()
	now := e.clock.now()
	var states []State
	for _, of := range slices.Sorted(maps.Keys(known)) {
		s, order := State{Name: of}, &storev1.AcmeOrder{}
		s.Issued = e.options.Store.Get(certificatePrefix+of) != nil
		if _, err := e.entry(orderPrefix + of).read(order); err != nil {
			order = &storev1.AcmeOrder{}
		}
		if at := order.GetNextAttempt(); at != nil && at.AsTime().After(now) {
			s.Next = at.AsTime()
		}
		switch {
		case !needed[of] && !s.Issued:
			continue
		case !needed[of]:
			s.Reason = "no route needs it"
			if since := order.GetUnneededSince(); since != nil {
				s.Reason += fmt.Sprintf("; it is removed on %s", since.AsTime().Add(keepUnneeded).Format(time.DateOnly))
			}
		case order.GetReason() != "":
			s.Failed, s.Reason = true, order.GetReason()
		case waits[of] != "":
			s.Reason = waits[of]
		case !s.Issued:
			s.Reason = "requested from the authority"
		}
		states = append(states, s)
	}
	return states
}
