package config

import "fmt"

// suspicion is a likely cause of all problems with one value, such as an unfilled placeholder. It is a warning if the
// value is valid, and replaces the error otherwise.
type suspicion struct {
	at      place
	message string
	isError bool
}

func (s *suspicion) report(r *reader) {
	r.add(!s.isError, int(s.at.line), int(s.at.column), func() (string, string) { return s.at.step.String(), s.message })
}

// suspectf records a suspicion about the value at l. The message points to at, which may be a position within the value.
func (r *reader) suspectf(l located, at place, format string, args ...any) {
	if r.suspected[spotOf(l)] != nil {
		return
	}
	if r.suspected == nil {
		r.suspected = make(map[spot]*suspicion)
	}
	s := &suspicion{at: at, message: fmt.Sprintf(format, args...)}
	r.suspected[spotOf(l)], r.suspicions = s, append(r.suspicions, s)
}

// reportSuspicions warns about the suspicious values that turned out to be valid.
func (r *reader) reportSuspicions() {
	for _, s := range r.suspicions {
		if !s.isError {
			s.report(r)
		}
	}
}

// unmatchedf reports a path or condition that probably misses the intended requests. That is a warning, except in a
// route with auth or ip: other routes would serve those requests without the restriction.
func (r *reader) unmatchedf(l located, format string, args ...any) {
	r.problemf(!r.guarded || r.tolerates(AcceptedBefore), l, format, args...)
}

// isGuarded reports whether a route, as written, restricts access.
func (r *reader) isGuarded(route value) bool {
	for name, node := range pairs(route.node) {
		if (name.Value == "auth" || name.Value == "ip") && r.isActive(route.at(name.Value, node)) {
			return true
		}
	}
	return false
}

// decidesAccess reports whether a value is part of an access restriction, or selects the requests that one applies to.
func (r *reader) decidesAccess(v value) bool {
	for s := v.step; s != nil; s = s.parent {
		switch s.key {
		case "auth", "ip", "client_auth":
			if s != v.step { // not a header with that name
				return true
			}
		case "path", "methods":
			if r.guarded && s.parent != nil && s.parent.index != noIndex {
				return true
			}
		}
	}
	return false
}
