package syntax

import "fmt"

// suspicion is a likely cause of all problems with one value, such as an unfilled placeholder. It is a warning if the
// value is valid, and replaces the error otherwise.
type suspicion struct {
	at      Place
	message string
	isError bool
}

func (s *suspicion) report(r *Reader) {
	r.add(!s.isError, int(s.at.Line), int(s.at.Column), func() (string, string) { return s.at.Step.String(), s.message })
}

// Suspectf records a suspicion about the value at l. The message points to at, which may be a position within the value.
func (r *Reader) Suspectf(l Located, at Place, format string, args ...any) {
	if r.suspected[spotOf(l)] != nil {
		return
	}
	if r.suspected == nil {
		r.suspected = make(map[spot]*suspicion)
	}
	s := &suspicion{at: at, message: fmt.Sprintf(format, args...)}
	r.suspected[spotOf(l)], r.suspicions = s, append(r.suspicions, s)
}

// ReportSuspicions warns about the suspicious values that turned out to be valid.
func (r *Reader) ReportSuspicions() {
	for _, s := range r.suspicions {
		if !s.isError {
			s.report(r)
		}
	}
}

// Unmatchedf reports a path or condition that probably misses the intended requests. That is a warning, except in a
// route with auth or ip: other routes would serve those requests without the restriction.
func (r *Reader) Unmatchedf(l Located, format string, args ...any) {
	r.Problemf(!r.Guarded || r.Tolerates(AcceptedBefore), l, format, args...)
}

// decidesAccess reports whether a value is part of an access restriction, or selects the requests that one applies to.
func (r *Reader) decidesAccess(v Value) bool {
	for s := v.Step; s != nil; s = s.Parent {
		switch s.Key {
		case "auth", "ip", "client_auth":
			if s != v.Step { // not a header with that name
				return true
			}
		case "path", "methods":
			if r.Guarded && s.Parent != nil && s.Parent.index != noIndex {
				return true
			}
		}
	}
	return false
}
