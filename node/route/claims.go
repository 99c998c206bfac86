package route

import "slices"

// arbitraryPath is a path that only catch-all rules match.
var arbitraryPath = []byte("/%00/%00")

// Claims reports whether path, with or without a trailing slash, matches a rule whose value satisfies accept.
// Conditional rules count even if r does not satisfy them. Catch-all rules, such as the prefix "/", are ignored.
// The other arguments are as for [Table.Lookup]. Claims allocates.
func (t *Table[T]) Claims(host, path []byte, r Request, accept func(T) bool) bool {
	rules := t.rulesFor(host, path, r)
	if path[len(path)-1] != '/' {
		rules = append(rules, t.rulesFor(host, append(slices.Clip(path), '/'), r)...)
	}
	catchAll := t.rulesFor(host, arbitraryPath, r)
	return slices.ContainsFunc(rules, func(rule int32) bool {
		return !slices.Contains(catchAll, rule) && accept(t.values[rule])
	})
}

// rulesFor returns the matching rule, preceded by the rules that would have won had their conditions matched.
func (t *Table[T]) rulesFor(host, path []byte, r Request) (rules []int32) {
	l := lookup{request: r, host: host, path: path, budget: t.budget}
	l.onMiss = func(rule int32, _ *conditions, miss int) {
		if miss != missPath {
			rules = append(rules, rule)
		}
	}
	for _, at := range t.searchOrder(host, path) {
		if rule := t.findIn(at.hostRules, path, &l); rule >= 0 {
			return append(rules, rule)
		}
	}
	return rules
}
