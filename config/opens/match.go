package opens

import (
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/ipset"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// regexSteps is the cost of comparing two different regexes.
const regexSteps = 2000

// covers reports whether wide matches every request of a cell that narrow matches, except for the
// client's address.
func (c *comparison) covers(wide, narrow *rule) bool {
	c.steps--
	if c.steps < 0 || lostRequestCondition(wide.Route, narrow.Route) != "" {
		return false
	}
	if wide.GetMatch() != matchRegex || narrow.GetMatch() == matchRegex && wide.GetPath() == narrow.GetPath() {
		return true
	}
	if !strings.HasPrefix(narrow.stem, wide.stem) {
		return false
	}
	c.steps -= regexSteps
	return diff.CoversPath(wide.Route, narrow.Route)
}

// lostCondition names a condition of before that a request for after may fail, or returns "".
func lostCondition(before, after *resourcev1.Route) string {
	wide, _ := ipset.Of(before.GetClients()) // the parser has validated them
	narrow, _ := ipset.Of(after.GetClients())
	if !wide.Covers(narrow) {
		return "clients"
	}
	return lostRequestCondition(before, after)
}

func lostRequestCondition(before, after *resourcev1.Route) string {
	for i, m := range before.GetHeaders() {
		if !diff.CoversConditions(before.GetHeaders()[i:i+1], after.GetHeaders()) {
			return strings.Replace(m.GetName(), model.PathCondition, "path_regex", 1)
		}
	}
	switch {
	case !diff.CoversConditions(before.GetQuery(), after.GetQuery()):
		return "query"
	case widensList(before.GetMethods(), after.GetMethods()):
		return "methods"
	}
	return ""
}

// widensList reports whether after has a value that before lacks. An empty list stands for all values.
func widensList(before, after []string) bool {
	return len(before) > 0 && (len(after) == 0 || !subset(after, before))
}

func subset(part, whole []string) bool {
	known := make(map[string]bool, len(whole))
	for _, value := range whole {
		known[value] = true
	}
	return !slices.ContainsFunc(part, func(value string) bool { return !known[value] })
}

// disjoint reports whether no request of a cell matches both rules.
func disjoint(a, b *rule, sameTrust bool) bool {
	shared := func(method string) bool { return slices.Contains(b.GetMethods(), method) }
	return !strings.HasPrefix(a.stem, b.stem) && !strings.HasPrefix(b.stem, a.stem) ||
		len(a.GetMethods()) > 0 && len(b.GetMethods()) > 0 && !slices.ContainsFunc(a.GetMethods(), shared) ||
		sameTrust && !a.clients.Overlaps(b.clients)
}

// scope is the hosts and paths of the changed routes. No other request changes its route.
type scope struct{ hosts, paths tree }

// tree is a set of hosts or paths. The value is false for an ancestor that is not itself a member.
type tree map[string]bool

func (t tree) add(chain []string) {
	for i, name := range chain {
		t[name] = t[name] || i == 0
	}
}

// overlaps reports whether a member is above or below the start of a chain of ancestors.
func (t tree) overlaps(chain []string) bool {
	_, above := t[chain[0]]
	return above || slices.ContainsFunc(chain, func(name string) bool { return t[name] })
}

func newScope(changed []*resourcev1.Route) scope {
	s := scope{tree{}, tree{}}
	for _, r := range changed {
		s.paths.add(pathChain(r))
		for _, host := range model.HostsOf(r) {
			s.hosts.add(slices.Collect(model.HostsAround(host)))
		}
	}
	return s
}

// overlaps reports whether a route may share requests with a changed one.
func (s scope) overlaps(r *resourcev1.Route) bool {
	return s.paths.overlaps(pathChain(r)) && slices.ContainsFunc(model.HostsOf(r), func(host string) bool {
		return s.hosts.overlaps(slices.Collect(model.HostsAround(host)))
	})
}

// pathChain returns the prefixes that contain a route's paths, the longest first.
func pathChain(r *resourcev1.Route) []string {
	path := model.PathStem(r)
	if r.GetMatch() == matchRegex { // the stem may end inside a segment
		path = model.ParentPath(path)
	}
	chain := []string{path}
	for path != "/" {
		path = model.ParentPath(path)
		chain = append(chain, path)
	}
	return chain
}
