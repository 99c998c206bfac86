package route

import (
	"cmp"
	"regexp"
	"slices"
)

// slot refers to a node's rules for one match type. Zero means none. A positive slot is 1 + the number of a
// single unconditional rule. A negative slot -n refers to groups[n-1], which holds conditional or multiple
// rules.
type slot = int32

// candidate is a rule in a group.
type candidate struct {
	rule       int32
	conditions *conditions // may be nil
}

// missFunc is called for each rule that matches the host and path but fails a condition. miss identifies the
// first failed condition.
type missFunc func(rule int32, cond *conditions, miss int)

// insert adds a rule to a slot. It returns false if the slot already has a rule with the same conditions.
func (t *Table[T]) insert(at *slot, rule int32, cond *conditions) bool {
	if *at == 0 && cond == nil {
		*at = rule + 1
		return true
	}
	all := t.candidates(*at)
	i, taken := slices.BinarySearchFunc(all, cond, func(c candidate, cond *conditions) int { return c.conditions.compare(cond) })
	if taken {
		return false
	}
	all = slices.Insert(slices.Clip(all), i, candidate{rule, cond}) // clipped, because another table may share it
	if *at < 0 {
		t.groups[-*at-1] = all
		return true
	}
	t.groups = append(t.groups, all)
	*at = slot(-len(t.groups))
	return true
}

// remove deletes a rule from a slot and reports whether it was present. The remaining group may hold one rule
// or none.
func (t *Table[T]) remove(at *slot, rule int32) bool {
	all := t.candidates(*at)
	i := slices.IndexFunc(all, func(c candidate) bool { return c.rule == rule })
	if i < 0 {
		return false
	}
	if *at > 0 {
		*at = 0
		return true
	}
	t.groups[-*at-1] = slices.Delete(slices.Clone(all), i, i+1)
	if len(all) == 1 {
		*at = 0
	}
	return true
}

// candidates returns a slot's rules in order of precedence.
func (t *Table[T]) candidates(at slot) []candidate {
	switch {
	case at == 0:
		return nil
	case at > 0:
		return []candidate{{rule: at - 1}}
	}
	return t.groups[-at-1]
}

// ruleWith returns the number of the slot's rule whose conditions have the string form text, or -1 if there is
// no such rule.
func (t *Table[T]) ruleWith(at slot, text string) int32 {
	for _, c := range t.candidates(at) {
		if c.conditions.String() == text {
			return c.rule
		}
	}
	return -1
}

// matchSlot returns the 1-based index of the slot's first matching rule, or 0 if no rule matches.
func (t *Table[T]) matchSlot(at slot, l *lookup) int32 {
	if at >= 0 {
		return at
	}
	for _, c := range t.groups[-at-1] {
		miss := c.conditions.firstMiss(l)
		if miss == noMiss {
			return c.rule + 1
		}
		if l.onMiss != nil {
			l.onMiss(c.rule, c.conditions, miss)
		}
	}
	return 0
}

// matchUp returns the index plus 1 of the best rule at or above a tree node, or 0 if no rule matches. found is
// the conditional slot that the tree returned for the node. If none of that slot's rules match, matchUp tries
// the node's prefix rules and then shorter prefixes.
func (t *Table[T]) matchUp(found slot, number int32, l *lookup) int32 {
	if found == t.paths.nodes[number].exact {
		if rule := t.matchSlot(found, l); rule != 0 {
			return rule
		}
	}
	for ; number != 0; number = t.paths.nodes[number].parent {
		if rule := t.matchSlot(t.paths.nodes[number].prefix, l); rule != 0 {
			return rule
		}
	}
	return 0
}

// regex is a routing rule that matches the path against a regular expression.
type regex struct {
	expression *regexp.Regexp // shared between rules
	order      uint32
	rule       int32
	conditions *conditions
}

// sortRegexes sorts the regex rules in place, so copies of c see the result. Rules that share a regex are placed
// together, at the position of the rule with the lowest order value.
func (c hostRules) sortRegexes() {
	for _, l := range c.levels {
		l.sortRegexes()
	}
	if len(c.regexes) < 2 {
		return
	}
	first := make(map[string]uint32, len(c.regexes))
	for _, r := range c.regexes {
		if order, ok := first[r.expression.String()]; !ok || r.order < order {
			first[r.expression.String()] = r.order
		}
	}
	slices.SortStableFunc(c.regexes, func(a, b regex) int {
		x, y := a.expression.String(), b.expression.String()
		return cmp.Or(cmp.Compare(first[x], first[y]), cmp.Compare(x, y),
			a.conditions.compare(b.conditions))
	})
}

// matchRegex returns the number of the first rule that matches the request, or -1.
func (t *Table[T]) matchRegex(regexes []regex, path []byte, l *lookup) int32 {
	var last *regexp.Regexp
	found := false
	for i := range regexes {
		one := &regexes[i]
		if one.expression != last {
			last, found = one.expression, l.matches(one.expression, path)
		}
		if !found {
			continue
		}
		miss := one.conditions.firstMiss(l)
		if miss == noMiss {
			return one.rule
		}
		if l.onMiss != nil {
			l.onMiss(one.rule, one.conditions, miss)
		}
	}
	return -1
}
