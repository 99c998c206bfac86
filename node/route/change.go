package route

import (
	"maps"
	"slices"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Change replaces, adds or removes one rule of a table.
type Change[T any] struct {
	// Old is the rule as originally added, or nil for a new rule. Its Value is ignored.
	Old *Rule[T]
	// New replaces Old. If nil, Old is removed.
	New *Rule[T]
}

// Change returns a copy of t with the changes applied; their order does not matter. It copies only flat arrays,
// so it is cheap even for large tables.
//
// ok is false if the caller must use Compile instead: when removed rules make up most of the table,
// or a change's Old rule is not in the table. A non-nil error is a *RuleError whose Index is an
// index into changes. step is called for each change.
func (t *Table[T]) Change(changes []Change[T], step func()) (next *Table[T], ok bool, err error) {
	c := updater[T]{Table: *t}
	c.values = slices.Clone(t.values)
	// Remove the old rules first, because a new rule may take an old rule's place.
	for i := range changes {
		step()
		if !c.removeOld(&changes[i]) {
			return nil, false, nil
		}
	}
	if c.removed > len(c.values)/2 {
		return nil, false, nil
	}
	for i := range changes {
		step()
		if err := c.insertNew(&changes[i]); err != nil {
			err.Index = i
			return nil, true, err
		}
	}
	for host := range c.owned {
		c.rulesOf(host).sortRegexes()
	}
	c.measureWildcards()
	return &c.Table, true, nil
}

// updater is the table under construction in Change.
type updater[T any] struct {
	Table[T]
	owned map[string]bool // the hosts whose rules the old table does not share; nil until copyShared
	ruleSet
}

// copyShared clones the data that the old table shares and that adding or removing r modifies.
func (c *updater[T]) copyShared(r *Rule[T]) {
	if c.owned == nil {
		c.owned, c.numbers = map[string]bool{}, map[ruleKey]int32{}
		c.free, c.paths = slices.Clone(c.free), c.paths.clone()
		c.groups = slices.Clone(c.groups)
		c.hosts, c.wildcards = maps.Clone(c.hosts), maps.Clone(c.wildcards)
	}

	for _, host := range r.hostsOrAll() {
		host = string(CanonicalHost(nil, []byte(host)))
		if c.owned[host] {
			continue
		}
		c.owned[host] = true
		rules := c.rulesOf(host)
		rules.levels = slices.Clone(rules.levels)
		for priority, l := range rules.eachLevel {
			l.regexes = slices.Clone(l.regexes)
			for _, one := range l.regexes {
				c.numbers[ruleKey{host, one.expression.String(), one.conditions.String(),
					priority}] = one.rule
			}
		}
		c.setRules(host, rules)
	}
}

// replacesRule reports whether the change affects more than the rule's value.
func (change *Change[T]) replacesRule() bool {
	before, after := change.Old, change.New
	return before == nil || after == nil || before.Match != after.Match || before.Path != after.Path ||
		before.Order != after.Order || !slices.Equal(before.Hosts, after.Hosts) || before.Conditions.String() != after.Conditions.String()
}

func isRegex[T any](r *Rule[T]) bool {
	return r != nil && r.Match == resourcev1.PathMatch_PATH_MATCH_REGEX
}

// removeOld removes change.Old from the table, or updates it in place if only its value changes. It returns
// false if the table lacks that rule.
func (c *updater[T]) removeOld(change *Change[T]) bool {
	if change.Old == nil {
		return true
	}
	number := c.numberOf(change.Old)
	switch {
	case number < 0:
		return false
	case !change.replacesRule():
		c.values[number] = change.New.Value
		return true
	}
	c.copyShared(change.Old)
	var none T
	c.values[number] = none
	c.free = append(c.free, number)
	c.removed++
	return c.removeFromHosts(change.Old, number)
}

// numberOf returns the index of rule r, or -1 if r is not in the table.
func (c *updater[T]) numberOf(r *Rule[T]) int32 {
	host := string(CanonicalHost(nil, []byte(r.hostsOrAll()[0])))
	if isRegex(r) {
		c.copyShared(r)
		if number, ok := c.numbers[r.keyOn(host)]; ok {
			return number
		}
		return -1
	}

	rules := c.rulesOf(host)
	for priority, l := range rules.eachLevel {
		if at := c.findSlot(*l, r); at != nil && priority == r.Conditions.Priority {
			return c.ruleWith(*at, r.conditionsText())
		}
	}
	return -1
}

// findSlot returns the slot for r in the tree of c, or nil.
func (t *Table[T]) findSlot(c hostRules, r *Rule[T]) *slot {
	if c.root == 0 {
		return nil
	}
	path := r.segments()
	number := c.root
	for len(path) > 0 {
		var segment []byte
		segment, path = nextSegment(path)
		if number = t.paths.child(number, segment); number == 0 {
			return nil
		}
	}
	return r.slotIn(&t.paths.nodes[number])
}

// removeFromHosts removes a rule from all its hosts.
func (c *updater[T]) removeFromHosts(r *Rule[T], number int32) (ok bool) {
	err := c.forEachHost(r, func(host string, of *hostRules) bool {
		if isRegex(r) {
			before := len(of.regexes)
			of.regexes = slices.DeleteFunc(of.regexes, func(one regex) bool { return one.rule == number })
			delete(c.numbers, r.keyOn(host))
			return len(of.regexes) < before
		}
		at := c.findSlot(*of, r)
		if at == nil || !c.remove(at, number) {
			return false
		}
		of.count--
		return true
	})
	if isRegex(r) {
		c.budget -= regexBudget
	}
	return err == nil
}

// insertNew adds the change's new rule, if any. It does nothing if only the rule's value changed, because
// removeOld has already updated it.
func (c *updater[T]) insertNew(change *Change[T]) *RuleError {
	if change.New == nil || !change.replacesRule() {
		return nil
	}
	c.copyShared(change.New)
	if len(c.free) == 0 {
		c.free = append(c.free, int32(len(c.values)))
		c.values = append(c.values, change.New.Value)
	}
	number := c.free[len(c.free)-1]
	c.free = c.free[:len(c.free)-1]
	c.values[number] = change.New.Value
	return c.add(number, change.New, &c.ruleSet)
}
