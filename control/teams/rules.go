package teams

import (
	"cmp"
	"iter"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	matchPrefix = resourcev1.PathMatch_PATH_MATCH_PREFIX
	matchExact  = resourcev1.PathMatch_PATH_MATCH_EXACT
	matchRegex  = resourcev1.PathMatch_PATH_MATCH_REGEX
)

// rule is a route restricted to one of its hosts. Its methods compare sets of requests conservatively: if
// regexes or conditions make the result uncertain, they assume that a guard is needed.
type rule struct {
	name  string
	route *resourcev1.Route

	host       string // a name, a wildcard, or "" for all hosts
	match      resourcev1.PathMatch
	path       string
	stem       string // prefix of every matching path
	conditions string // excludes the priority and order
	count      int    // number of conditions
	priority   int32
	order      int32

	guard    guard
	partial  bool // missing from some of the teams' listeners
	narrowed bool // covers only some of the route's paths
}

// rulesOf returns the rules of routes, longest path first, then lowest order.
func rulesOf(routes map[string]*resourcev1.Route) []*rule {
	rules := make([]*rule, 0, len(routes))
	for _, name := range slices.Sorted(maps.Keys(routes)) {
		route := routes[name]
		if route.GetTcp() != nil {
			continue
		}
		conditions := model.ConditionsOf(route)
		conditions.Priority, conditions.Order = 0, 0
		stem := model.PathStem(route)
		for _, host := range orElse(route.GetHosts(), "") {
			rules = append(rules, &rule{
				name: name, route: route, host: host, match: route.GetMatch(), path: route.GetPath(), stem: stem,
				conditions: conditions.String(), count: conditions.Count(), priority: route.GetPriority(), order: route.GetRank(),
			})
		}
	}
	slices.SortStableFunc(rules, func(a, b *rule) int {
		return cmp.Or(cmp.Compare(len(b.stem), len(a.stem)), cmp.Compare(a.order, b.order))
	})
	return rules
}

// place is a rule's position in a node's routing table.
type place struct {
	host  string
	match resourcev1.PathMatch
	path  string
}

func (r *rule) place() place { return place{r.host, r.match, r.path} }

// ruleIndex indexes rules by host, path match type and path.
type ruleIndex map[place][]*rule

func (x ruleIndex) add(r *rule) { x[r.place()] = append(x[r.place()], r) }

// containing yields the rules that have exactly the given host pattern and that match all of r's paths on every
// listener.
func (x ruleIndex) containing(host string, r *rule) iter.Seq[*rule] {
	return func(yield func(*rule) bool) {
		visit := func(match resourcev1.PathMatch, path string) bool {
			return !slices.ContainsFunc(x[place{host, match, path}], func(o *rule) bool { return !o.partial && !yield(o) })
		}
		if r.match != matchPrefix && !visit(r.match, r.path) {
			return
		}
		prefix := r.stem
		if r.match == matchRegex { // the stem may end inside a segment
			prefix = model.ParentPath(prefix)
		}
		for visit(matchPrefix, prefix) && prefix != "/" {
			prefix = model.ParentPath(prefix)
		}
	}
}

// sharesPath reports whether some path may match both rules.
func (r *rule) sharesPath(o *rule) bool { return r.mayMatch(o.stem) || o.mayMatch(r.stem) }

func (r *rule) mayMatch(path string) bool {
	switch r.match {
	case matchExact:
		return r.path == path
	case matchPrefix:
		return pathContains(r.path, path)
	}
	return strings.HasPrefix(path, r.stem)
}

// outranks reports whether r is guaranteed to win every request that matches both rules. It mirrors the order
// of a node's routing table.
func (r *rule) outranks(o *rule) bool {
	order := cmp.Or(cmp.Compare(r.priority, o.priority), cmp.Compare(r.hostRank(), o.hostRank()),
		cmp.Compare(r.pathRank(), o.pathRank()))
	if order == 0 && r.path == o.path { // different regexes are ranked by position
		order = cmp.Compare(o.order, r.order)
	}
	return order > 0 || order == 0 && r.match != matchRegex && r.count > o.count
}

func (r *rule) hostRank() int {
	if r.host == "" || r.host[0] == '*' {
		return len(r.host)
	}
	return math.MaxInt
}

func (r *rule) pathRank() int {
	switch r.match {
	case matchExact:
		return math.MaxInt
	case matchPrefix:
		return len(r.path)
	}
	return 0
}
