package route

import (
	"cmp"
	"math"
	"slices"
)

// level holds one host's rules of one priority.
type level struct {
	priority int32
	hostRules
}

// byPriority returns the indexes of rules, highest priority first. Compile adds rules in this
// order, so that it never moves a level.
func byPriority[T any](rules []Rule[T]) []int32 {
	order, prioritized := make([]int32, len(rules)), false
	for i := range rules {
		order[i] = int32(i)
		prioritized = prioritized || rules[i].Conditions.Priority != 0
	}
	if prioritized {
		slices.SortStableFunc(order, func(a, b int32) int {
			return cmp.Compare(rules[b].Conditions.Priority, rules[a].Conditions.Priority)
		})
	}
	return order
}

// levelFor returns the rules with the given priority, and adds their level if it is missing.
func (c *hostRules) levelFor(priority int32) *hostRules {
	if priority == 0 {
		return c
	}
	i, found := slices.BinarySearchFunc(c.levels, priority, func(l level, priority int32) int {
		return cmp.Compare(priority, l.priority)
	})
	if !found {
		c.levels = slices.Insert(c.levels, i, level{priority: priority})
	}
	return &c.levels[i].hostRules
}

// eachLevel yields the host's rules by priority, highest first.
func (c *hostRules) eachLevel(yield func(int32, *hostRules) bool) {
	zeroDone := c.count == 0 && len(c.regexes) == 0
	for i := range c.levels {
		if !zeroDone && c.levels[i].priority < 0 {
			if zeroDone = true; !yield(0, c) {
				return
			}
		}
		if !yield(c.levels[i].priority, &c.levels[i].hostRules) {
			return
		}
	}
	if !zeroDone {
		yield(0, c)
	}
}

// findPrioritized is like find, but for a table with priorities. It visits hosts in their usual order, so a
// later host wins only with a higher priority.
func (t *Table[T]) findPrioritized(host, path []byte, l *lookup) int32 {
	best, bestPriority := int32(-1), int64(math.MinInt64)
	// try searches one priority level and reports whether the host's lower-priority rules could still provide
	// the best match.
	try := func(priority int32, rules hostRules) bool {
		if int64(priority) <= bestPriority {
			return false
		}
		rule := t.findIn(rules, path, l)
		if rule >= 0 {
			best, bestPriority = rule, int64(priority)
		}
		return rule < 0
	}
	search := func(c hostRules) { // avoid eachLevel, which would allocate
		for i := range c.levels {
			if !try(c.levels[i].priority, c.levels[i].hostRules) {
				break
			}
		}
		try(0, c)
	}
	search(t.hosts[string(host)])
	if len(t.wildcards) > 0 {
		for end := t.nextWildcard(host); end != nil; end = t.nextWildcard(end) {
			search(t.wildcards[string(end)])
		}
	}
	search(t.anyHost)
	return best
}

// hostLevel is a priority level and its host: a name, a wildcard, or "" for all hosts.
type hostLevel struct {
	host string
	level
}

// searchOrder returns the priority levels that apply to a request, in order of precedence. It allocates.
func (t *Table[T]) searchOrder(host, path []byte) (all []hostLevel) {
	if len(path) == 0 || path[0] != '/' {
		return nil
	}
	add := func(name string, c hostRules) {
		for priority, rules := range c.eachLevel {
			all = append(all, hostLevel{name, level{priority, *rules}})
		}
	}
	add(string(host), t.hosts[string(host)])
	for end := t.nextWildcard(host); end != nil; end = t.nextWildcard(end) {
		add("*."+string(end), t.wildcards[string(end)])
	}
	add("", t.anyHost)
	slices.SortStableFunc(all, func(a, b hostLevel) int { return cmp.Compare(b.priority, a.priority) })
	return all
}
