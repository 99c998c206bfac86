package config

import (
	"fmt"

	"gopkg.in/yaml.v3"
)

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

// guards says which access restrictions a route has.
type guards struct{ auth, ip bool }

// guardsOf returns the restrictions of a route, or of server.defaults. Its own keys replace the inherited ones.
func (r *reader) guardsOf(options value, inherited guards) guards {
	if options.node.Kind != yaml.MappingNode {
		return inherited
	}
	for name, node := range pairs(options.node) {
		switch {
		case isNull(node):
		case name.Value == "auth":
			inherited.auth = r.isActive(options.at(name.Value, node))
		case name.Value == "ip":
			inherited.ip = r.isActive(options.at(name.Value, node))
		}
	}
	return inherited
}

func (r *reader) guardsOfDefaults(server value) guards {
	if server.node.Kind != yaml.MappingNode {
		return guards{}
	}
	for name, node := range pairs(server.node) {
		if name.Value == "defaults" {
			return r.guardsOf(server.at(name.Value, node), guards{})
		}
	}
	return guards{}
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
