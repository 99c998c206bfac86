package node

import (
	"errors"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/route"
	"github.com/pyserve/pyserve/node/telemetry/recentrequests"
)

// buildTables builds each listener's routing table. rules holds the rules of new and changed routes, in
// bundle order. kept marks the unchanged live routes.
func (c *compiler) buildTables(rules []rule, kept []bool) {
	named := make(map[string]bool) // listeners referenced by routes
	var restrictions proxy.Restrictions
	for _, r := range c.g.routes {
		c.pace.Step()
		if r != nil {
			restrictions.Add(r)
			if r.Login() != nil {
				c.g.withLogin = append(c.g.withLogin, r)
			}
			for _, name := range r.Listeners() {
				named[name] = true
			}
		}
	}
	c.namesListeners = len(named) > 0
	c.g.tables = make(map[routeSet]*route.Table[*proxy.Route], 1)
	sampled := make(map[routeSet]*recentrequests.SampledFields, 1)
	for _, s := range c.g.services {
		if named[s.name] {
			s.routes.listener = s.name
		}
		table, done := c.g.tables[s.routes]
		if !done {
			table = c.buildTable(s.routes, rules, kept)
			c.g.tables[s.routes] = table
			if table != nil { // nil after a refusal
				headers, parameters, clients := table.ConditionNames()
				sampled[s.routes] = &recentrequests.SampledFields{Headers: headers, Parameters: parameters, Clients: clients}
			}
		}
		s.sampled = sampled[s.routes]
		if !c.listeners[0].GetNoRequestSample() {
			s.table.Sampled = s.sampled
		}
		s.table.Routes, s.table.Restrictions = table, restrictions
	}
}

// buildTable derives the routing table from the live table if few routes are new, and otherwise compiles it from
// scratch.
func (c *compiler) buildTable(of routeSet, rules []rule, kept []bool) *route.Table[*proxy.Route] {
	if c.previous != nil && c.previous.tables[of] != nil && len(c.refusals) == 0 && len(rules) <= len(c.g.routes)/4 {
		if table, ok := c.changeTable(of, rules, kept); ok {
			return table
		}
	}
	return c.compileTable(of, rules)
}

// changeTable derives a routing table from the live table by adding the new rules and removing the rules not
// marked in kept. It returns false if the table must be rebuilt with compileTable.
func (c *compiler) changeTable(of routeSet, rules []rule, kept []bool) (_ *route.Table[*proxy.Route], ok bool) {
	live, old := c.previous.tables[of], c.previous.section(model.KindRoute)
	changes := make([]change, 0, len(rules))
	changeOf := make(map[int]int, len(rules)) // index of a live route → index of its change
	for i := range rules {
		c.pace.Step()
		if !of.has(rules[i].Value.Listeners()) {
			continue
		}
		if at, ok := old.Find(rules[i].Value.Name()); ok {
			changeOf[at] = len(changes)
		}
		changes = append(changes, change{New: &rules[i]})
	}
	for at, is := range kept {
		c.pace.Step()
		if is || !of.has(c.previous.routes[at].Listeners()) {
			continue
		}
		previous, err := c.decodeRule(old.At(at), nil)
		if err != nil {
			return nil, false
		}
		if i, ok := changeOf[at]; ok {
			changes[i].Old = &previous
		} else {
			changes = append(changes, change{Old: &previous})
		}
	}
	if len(changes) == 0 {
		return live, true
	}
	table, ok, err := live.Change(changes, c.pace.Step)
	c.refuseRule(err, func(i int) *rule { return changes[i].New })
	return table, ok
}

// compileTable builds a table from scratch. changed holds the rules of new and changed routes, in bundle
// order.
func (c *compiler) compileTable(of routeSet, changed []rule) *route.Table[*proxy.Route] {
	rules := changed
	if len(changed) < len(c.g.routes) || c.namesListeners || !of.others {
		rules = c.rulesOf(of, changed)
	}
	table, err := route.Compile(rules, c.pace.Step)
	c.refuseRule(err, func(i int) *rule { return &rules[i] })
	return table
}

// rulesOf returns all of a table's rules, including unchanged ones.
func (c *compiler) rulesOf(table routeSet, changed []rule) []rule {
	section := c.g.section(model.KindRoute)
	rules := make([]rule, 0, section.Len())
	for i, value := range c.g.routes {
		c.pace.Step()
		if value == nil { // invalid route
			continue
		}
		isChanged := len(changed) > 0 && changed[0].Value == value
		if table.has(value.Listeners()) {
			one, err := rule{}, error(nil)
			if isChanged {
				one = changed[0]
			} else if one, err = c.decodeRule(section.At(i), value); err != nil {
				c.refusals.addf("", "%v", err)
			}
			rules = append(rules, one)
		}
		if isChanged {
			changed = changed[1:]
		}
	}
	return rules
}

func (c *compiler) refuseRule(err error, of func(index int) *rule) {
	var refused *route.RuleError
	switch {
	case errors.As(err, &refused):
		c.refusals.addf(fieldRoutes, "route %s: %s: %s", of(refused.Index).Value.Name(), refused.Field, refused.Reason)
	case err != nil:
		c.refusals.addf(fieldRoutes, "%v", err)
	}
}
