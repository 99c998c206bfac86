package safe

import "github.com/pyserve/pyserve/control/judge"

const (
	// A route is locked out if it rejects lockedShare of its recent requests, and at least fewRequests.
	// Those are the requests of the last lockoutWindow seconds, or else the last lockoutRequests.
	lockedShare     = 0.95
	lockoutWindow   = 10
	lockoutRequests = 6
)

// lockout decides whether a restriction rejects nearly all of a route's clients.
type lockout struct {
	locked bool
	recent []verdicts // oldest first
	sum    verdicts
}

type verdicts struct{ seconds, admitted, rejected float64 }

func (l *lockout) observe(i judge.Interval) {
	c := i.Candidate
	v := verdicts{
		seconds: i.Length.Seconds(), admitted: float64(c.Successes + c.Errors),
		rejected: float64(c.Denied) + max(i.Handshakes, 0),
	}
	if last := len(l.recent) - 1; last >= 0 && v.admitted+v.rejected == 0 {
		l.recent[last].seconds += v.seconds
	} else {
		l.recent = append(l.recent, v)
	}
	l.sum = verdicts{l.sum.seconds + v.seconds, l.sum.admitted + v.admitted, l.sum.rejected + v.rejected}

	for {
		first := l.recent[0]
		rest := verdicts{
			l.sum.seconds - first.seconds, l.sum.admitted - first.admitted, l.sum.rejected - first.rejected,
		}
		if rest.seconds < lockoutWindow || rest.admitted+rest.rejected < lockoutRequests {
			break
		}
		l.recent, l.sum = l.recent[1:], rest
	}

	mostlyRejected := l.sum.rejected >= lockedShare*(l.sum.admitted+l.sum.rejected)
	l.locked = mostlyRejected && (l.locked || l.sum.rejected >= fewRequests)
}

// LockedOut returns those of the routes whose changed access rules or rate limits reject nearly all
// requests.
func (w *Watch) LockedOut(restricted []string) (routes []string) {
	for _, name := range restricted {
		if w.route(name).lockout.locked && w.change.after.Routes[name] != nil {
			routes = append(routes, name)
		}
	}
	return routes
}

// withoutDenials removes what a restriction is meant to cause.
func withoutDenials(i judge.Interval) judge.Interval {
	c := &i.Candidate
	rejected := min(c.Denied, c.Rejected)
	c.Rejected -= rejected
	c.Redirects -= min(c.Denied-rejected, c.Redirects)
	i.Handshakes = 0
	return i
}
