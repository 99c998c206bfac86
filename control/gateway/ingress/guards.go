package ingress

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/control/gateway/nginx"
	"github.com/pyserve/pyserve/control/gateway/translate"
)

// This file keeps the requests of a refused Ingress from reaching a Service of its namespace through
// another path. Each such path gets a condition, so routes of other namespaces never change.

// guard stands for the requests that ingress-nginx would send to a refused location, where the
// location's own route may not get them.
type guard struct {
	*location
	regex    string
	position int // in the server's order
}

// findBlocked finds the members that must not be served on this host, although they are not refused.
func (s *server) findBlocked(all []*location) {
	for _, l := range all {
		if s.isRegex && l.owner.compatible() && !l.owner.refused {
			if _, err := pathRegex(l.path); err != nil {
				s.blocked[l.owner] = fmt.Sprintf("another Ingress turns the path %q into a "+
					"regex: %v", l.path, err)
			}
		}
	}

	for _, c := range s.members {
		if !c.annotations.RestrictsHost || !c.refused && s.blocked[c] == "" {
			continue
		}
		for _, other := range s.members {
			if other.refused || s.blocked[other] != "" || other.in.UID == baseUID {
				continue
			}
			if other.in.Namespace == c.in.Namespace {
				s.blocked[other] = fmt.Sprintf("the refused Ingress %s may restrict access to the "+
					"whole host", c.in.Name)
			} else if other.compatible() {
				s.warnf(other, ReasonDiffers,
					"ingress-nginx may restrict all of %s because of the Ingress %s, "+
						"which is refused and has no effect on other namespaces", s.displayName(),
					nameOf(c.in))
			}
		}
	}

	for c, reason := range s.blocked {
		if slices.ContainsFunc(all, func(l *location) bool {
			return l.owner == c && !l.isDefault && s.refuses(l)
		}) {
			s.warnf(c, ReasonUnsupportedAnnotations, "responds with 503 on %s: %s", s.displayName(), reason)
		}
	}
}

func (s *server) findGuards() {
	for i, l := range s.order {
		if s.refuses(l) && (!l.isDefault || l.service != "") && !s.coversItself(l) {
			s.guards = append(s.guards, guard{l, l.coverage(s.wasRegex), i})
		}
	}

	// These apply only to the rules of less specific hosts, and to default backends.
	for _, c := range s.members {
		if c.refused && c.annotations.RestrictsHost && !c.compatible() {
			s.guards = append(s.guards, guard{&location{owner: c, path: "/"}, "^/", len(s.order)})
		}
	}
}

// coversItself reports whether the route of a refused location gets all its requests.
func (s *server) coversItself(l *location) bool {
	switch {
	case !l.owner.compatible() && (l.isDefault || s.source != s.host):
		return false
	case l.path == "/" && !l.isExact():
		return true
	case s.wasRegex:
		return s.isRegex && l.owner.compatible() && isLiteral(l.path)
	}
	return !l.isLoose() && !hasEncodable(l.path)
}

// guardActions returns the actions that refuse the requests which l would get from refused locations.
func (s *server) guardActions(l *location) (actions []translate.IngressAction) {
	if len(s.guards) > 0 {
		position := slices.Index(s.order, l)
		// Without compatibility, these forms also match requests that ingress-nginx sends to a
		// later location.
		if !l.owner.compatible() && (position < 0 || l.isDefault || strings.HasSuffix(l.path, "/*")) {
			position = len(s.order) + 1
		}
		actions = s.guardsBefore(position, l, "")
	}
	for _, inner := range s.inner {
		actions = append(actions, inner.guardsBefore(len(inner.order)+1, l, inner.host)...)
	}
	return actions
}

// guardsBefore returns the actions for the guards before a position that concern l. host, if set,
// narrows them.
func (s *server) guardsBefore(position int, l *location, host string) (actions []translate.IngressAction) {
	var regexes []string
	for _, g := range s.guards {
		isChallenge := g.regex == "^/" && strings.HasPrefix(l.path, nginx.ChallengePath)
		if g.position < position && g.owner.in.Namespace == l.owner.in.Namespace && !isChallenge &&
			mayOverlap(g.location, l) {
			regexes = append(regexes, g.regex)
		}
	}

	for _, regex := range nginx.JoinRegexes(regexes) {
		conditions := translate.Options{"path_regex": regex}
		if host != "" {
			conditions["headers"] = translate.Options{
				"host": translate.Options{"regex": translate.HostRegex(host)},
			}
		}
		actions = append(actions, translate.IngressAction{
			Conditions: conditions, Options: translate.Unavailable(http.StatusServiceUnavailable),
		})
	}
	return actions
}
