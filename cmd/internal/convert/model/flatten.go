package model

import (
	"cmp"
	"net/http"
	"reflect"
	"slices"
)

// entry is an element of a decision list: the first entry whose region contains a request determines its
// outcome. Lists are immutable, share their tails, and end with a catch-all entry.
type entry struct {
	region
	outcome
	next   *entry
	length int
}

// outcome describes how a route handles requests.
type outcome struct {
	at     Position
	name   string // see Rule.Name
	action *Action
	denied *addressSet // clients that get 403
	// why explains why the outcome is an inexact conversion. The finding is reported only if the entry becomes a
	// route.
	why *Finding
	// closed marks a 403 response that replaces an unconverted directive.
	closed bool
}

func closedBy(why *Finding) outcome {
	return outcome{at: Position{File: why.File, Line: why.Line}, action: Status(http.StatusForbidden), why: why, closed: true}
}

// restricts reports whether the outcome denies any request.
func (o *outcome) restricts() bool {
	return o.denied != nil || o.action.Auth != nil || o.action.refuses()
}

// flattener turns rules into a decision list. It works from the last rule to the first, so a rule without negation
// or options only prepends entries.
type flattener struct {
	config *Config
	// maxEntries keeps the output size linear in the input size. Each negation or conditional option can double
	// the decision list.
	maxEntries int
	// work is the current rule's remaining budget of new entries.
	work int
	// visits is the remaining budget of rule visits. Each unknown condition visits its block twice.
	visits int
}

func flatten(c *Config) *entry {
	f := &flattener{config: c, maxEntries: 500 + 10*weight(c.Rules)}
	f.visits = 10 * f.maxEntries
	return f.block(c.Rules, always(outcome{action: Status(http.StatusNotFound)}))
}

// weight returns the total number of rules and condition operands.
func weight(rules []Rule) (n int) {
	for _, r := range rules {
		n += r.When.weight() + weight(r.Block)
	}
	return n
}

func (c *Cond) weight() int {
	n := 1
	if c != nil {
		for _, arg := range c.args {
			n += arg.weight()
		}
	}
	return n
}

func always(o outcome) *entry { return &entry{outcome: o, length: 1} }

func (f *flattener) prepend(head []entry, tail *entry) *entry {
	f.work -= len(head)
	for _, e := range slices.Backward(head) {
		e.next, e.length = tail, 1
		if tail != nil {
			e.length += tail.length
		}
		tail = &e
	}
	return tail
}

func (f *flattener) block(rules []Rule, rest *entry) *entry {
	for i := range slices.Backward(rules) {
		rest = f.rule(&rules[i], rest)
	}
	return rest
}

func (f *flattener) rule(r *Rule, rest *entry) *entry {
	if r.When.isNever() {
		return rest
	}
	if f.visits--; f.visits < 0 {
		return always(closedBy(findingf(Position{}, "too many nested conditions to convert")))
	}
	certain, otherwise := r.When, rest
	if unknowns := r.When.unknowns(); unknowns != nil {
		guards := slices.ContainsFunc(unknowns, func(u *Cond) bool { return !u.onURL })
		certain, otherwise = r.When.bound(false), f.failClosed(r, r.When.bound(true), unknowns[0].why, guards, rest)
	}
	if certain.isNever() {
		return otherwise
	}
	if list, ok := f.bounded(certain, f.body(r, rest), otherwise); ok {
		return list
	}
	why := findingf(r.At, "this rule and the following rules expand to too many routes: simplify the conditions")
	f.config.list(why)
	return f.failClosed(r, r.When.necessary(), why, true, rest)
}

// bounded is like branch, but also reports whether the resulting list stayed within the work and length limits.
func (f *flattener) bounded(c *Cond, then, otherwise *entry) (*entry, bool) {
	f.work = 10 * f.maxEntries
	list := f.branch(c, then, otherwise)
	return list, f.work >= 0 && list.length <= max(f.maxEntries, then.length, otherwise.length+c.weight())
}

// body returns the entries that apply to requests matching r's condition.
func (f *flattener) body(r *Rule, rest *entry) *entry {
	switch {
	case r.Do != nil:
		return always(outcome{at: r.At, name: r.Name, action: r.Do})
	case r.With == nil:
		return f.block(r.Block, rest)
	}
	var all []entry
	for e := rest; e != nil; e = e.next {
		o := e.outcome
		action, conflict := r.With.before(e.action)
		switch {
		case e.closed:
		case conflict != "":
			o = closedBy(findingf(r.At, "a route can have only one %s: combine them", conflict))
		case r.With.Auth != nil && e.denied != nil:
			o.action, o.why = action, findingf(r.At, "nodes check the client address first, "+
				"so some clients get 403 instead of 401")
		default:
			o.action = action
		}
		all = append(all, entry{region: e.region, outcome: o})
	}
	return f.prepend(all, nil)
}

// failClosed returns a decision list that responds with 403 to requests that match the condition maybe and that
// rule r could deny. All other requests are passed to the list rest. If guards is set, redirects and other fixed
// responses count as denials, because they may prompt for a login.
func (f *flattener) failClosed(r *Rule, maybe *Cond, why *Finding, guards bool, rest *entry) *entry {
	var refused []*Cond
	for e := f.body(r, always(outcome{action: &Action{}})); e != nil; e = e.next {
		within := &Cond{region: e.region}
		if e.size() == 0 {
			within = nil
		}
		responds := e.action.Redirect != nil || e.action.Respond != nil && e.action.status() != http.StatusNotImplemented
		if e.action.refuses() || e.action.Auth != nil || guards && responds {
			refused = append(refused, within)
		} else {
			refused = append(refused, And(within, clientsIn(e.denied)))
		}
	}
	closed := f.prepend([]entry{{outcome: closedBy(why)}}, rest)
	if list, ok := f.bounded(And(maybe, Or(refused...)), closed, rest); ok {
		return list
	}
	f.work = 10 * f.maxEntries
	return f.branch(maybe.necessary(), closed, rest)
}

// branch returns a list that is equivalent to the list then for requests that satisfy c, and to the list
// otherwise for all other requests. c must have no unknown parts.
func (f *flattener) branch(c *Cond, then, otherwise *entry) *entry {
	switch {
	case c == nil || then == otherwise:
		return then
	case c.op == opNot:
		return f.branch(c.args[0], otherwise, then)
	case c.op == opAnd:
		for _, arg := range slices.Backward(c.args) {
			then = f.branch(arg, then, otherwise)
		}
		return then
	case c.op == opOr:
		for _, arg := range slices.Backward(c.args) {
			otherwise = f.branch(arg, then, otherwise)
		}
		return otherwise
	case f.work < 0:
		return otherwise // discarded by bounded
	case c.op == opRegion:
		return f.prepend(restrict(&c.region, then, otherwise, func(e entry) []entry { return []entry{e} }), otherwise)
	}
	var all []entry
	for ; then != nil && then != otherwise && len(all) <= f.work; then = then.next {
		all = append(all, restrict(&then.region, otherwise, nil, func(e entry) []entry {
			return byClient(e.region, c.clients, then.outcome, e.outcome)
		})...)
		if then.size() == 0 {
			return f.prepend(all, nil)
		}
	}
	return f.prepend(all, then)
}

// restrict returns the entries from list up to but not including end, each intersected with the region r and
// then replaced by the result of expand.
func restrict(r *region, list, end *entry, expand func(entry) []entry) (all []entry) {
	for e := list; e != nil && e != end; e = e.next {
		if !r.overlaps(&e.region) {
			continue
		}
		both, exact := r.intersect(&e.region)
		for _, part := range expand(entry{region: both, outcome: e.outcome}) {
			if !exact && !part.closed {
				part.outcome = closedBy(findingf(part.at,
					"cannot combine two regexes that match the same requests: use a single regex"))
			}
			all = append(all, part)
		}
		// Keep entries shadowed by a fail-closed entry, so that the comment on its route can list them.
		if !e.closed && e.covers(r) {
			break
		}
	}
	return all
}

// byClient returns the entries for region r that apply the outcome in to the given clients, and out to all others.
// One entry with an ip option suffices if an outcome is a plain 403, or if both have the same action.
func byClient(r region, clients *addressSet, in, out outcome) []entry {
	keep := func(o, other outcome, denied *addressSet) []entry {
		o.why = cmp.Or(o.why, other.why)
		if o.denied = denied; denied == allAddresses {
			o = outcome{at: o.at, name: o.name, action: Status(http.StatusForbidden), why: o.why}
		} else if o.forbids() {
			o.denied = nil
		}
		return []entry{{region: r, outcome: o}}
	}
	switch {
	case in.forbids():
		return keep(out, in, out.denied.union(clients))
	case out.forbids():
		return keep(in, out, in.denied.union(clients.complement()))
	case reflect.DeepEqual(in.action, out.action):
		return keep(out, in, in.denied.intersect(clients).union(out.denied.intersect(clients.complement())))
	}
	inside, outside := r, r
	inside.clients, outside.clients = r.addresses().intersect(clients), r.addresses().intersect(clients.complement())
	switch {
	case inside.clients == nil:
		return []entry{{region: r, outcome: out}}
	case outside.clients == nil:
		return []entry{{region: r, outcome: in}}
	case len(outside.clients.networks()) < len(inside.clients.networks()):
		inside, in, out = outside, out, in
	}
	return []entry{{region: inside, outcome: in}, {region: r, outcome: out}}
}

// forbids reports whether the outcome is a plain 403, like the ip option's response to a denied client.
func (o *outcome) forbids() bool {
	return o.action.status() == http.StatusForbidden && o.action.Auth == nil
}
