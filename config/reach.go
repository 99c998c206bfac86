package config

import (
	"cmp"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/ipset"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// maxReachSteps limits the number of route comparisons, because a config may have 100,000 routes.
const maxReachSteps = 5_000_000

// reach finds unreachable routes, that is, routes that another route shadows for every request. Package
// node/route defines the precedence.
type reach struct {
	*routeSet
	// conditional holds the conditional routes for each path and host, in order of precedence. If any route has an
	// order, it holds all routes.
	conditional map[claim][]*routeGroup
	// wide is the set of [routeGroup.place] keys at which one route's conditions may subsume another route's.
	wide map[claim]bool
	// expressions maps a literal prefix and host to the regex routes that match every path with that prefix.
	expressions map[claim][]*routeGroup
	// lengths holds the distinct lengths of the literal prefixes that are keys of the expressions map, sorted.
	lengths []int
	begins  map[*entry]syntax.RegexPrefix
	// first maps each pair of regex and host to the position of the first route that uses the pair.
	first map[claim]uint32
	steps int
	// priorities is nil if every priority is 0.
	priorities priorityIndex
}

// place returns a key that combines the route's path, priority, listener and host. Routes with the same key
// differ only in their conditions.
func (g *routeGroup) place(at site) claim {
	return g.placeFor(g.first.pathMatch(), g.first.path.Or("/"), at)
}

// placeFor is like place, but for the given path.
func (g *routeGroup) placeFor(match resourcev1.PathMatch, path string, at site) claim {
	return claim{model.RuleText(nil, match, path, model.Conditions{Priority: g.priority()}.String()), at}
}

func (s *routeSet) reach() *reach {
	f := &reach{routeSet: s, conditional: make(map[claim][]*routeGroup), wide: make(map[claim]bool),
		begins: make(map[*entry]syntax.RegexPrefix), expressions: make(map[claim][]*routeGroup), first: make(map[claim]uint32),
		priorities: s.indexPriorities()}
	for _, g := range s.groups {
		conditional, isRegex := s.ordered || g.first.conditions().Count() > 0, g.first.match.Value == "regex"
		if !conditional && !isRegex {
			continue
		}
		begins := syntax.RegexPrefix{}
		if isRegex {
			begins = syntax.RegexPrefixOf(g.first.path.Value)
			f.begins[g.first] = begins
		}
		for _, of := range g.first.sites() {
			at := g.place(of)
			if conditional {
				f.conditional[at] = append(f.conditional[at], g)
				f.wide[at] = f.wide[at] || g.order() != 0 || isWide(g.first.conditions())
			}
			if _, known := f.first[at]; isRegex && !known {
				f.first[at] = g.position
			}
			if taken := (claim{begins.Covered, of}); begins.Covered != "" {
				f.expressions[taken] = append(f.expressions[taken], g)
				f.lengths = append(f.lengths, len(begins.Covered))
			}
		}
	}
	slices.Sort(f.lengths)
	f.lengths = slices.Compact(f.lengths)
	for at, all := range f.conditional {
		if !f.wide[at] {
			continue
		}
		texts, sizes := make(map[*routeGroup]string, len(all)), make(map[*routeGroup]ipset.Size, len(all))
		for _, g := range all {
			texts[g], sizes[g] = g.first.conditions().String(), g.first.clients.Value.set.Size()
		}
		slices.SortFunc(all, func(a, b *routeGroup) int {
			return cmp.Or(cmp.Compare(a.order(), b.order()), b.first.conditions().Count()-a.first.conditions().Count(),
				sizes[a].Compare(sizes[b]), cmp.Compare(texts[a], texts[b]))
		})
	}
	return f
}

// checkUnreached reports unreachable routes, including routes suggested as fixes for other problems.
func (s *routeSet) checkUnreached() {
	f := s.reach()
	for _, g := range s.groups {
		f.check(g)
	}
	for _, e := range s.r.advised {
		g := &routeGroup{first: e, position: 1}
		for _, other := range s.groups {
			if other.position > 0 && other.first.at.Line < e.at.Line {
				g.position = other.position + 1
			}
		}
		f.check(g)
	}
}

func (f *reach) check(g *routeGroup) {
	if by := f.priorities.shadowing(g); by != nil && !slices.Contains(f.r.advised, g.first) {
		f.r.Warnf(g.first.at, "unreachable route: the route on %s matches all its requests with priority %d",
			f.r.LineOf(by.first.at), by.priority())
		return
	}
	if g.first.conditions().Count() == 0 && g.first.match.Value != "regex" && !f.ordered {
		return // no other route in the same place takes precedence
	}
	var by *routeGroup
	for _, at := range g.first.sites() {
		shadowingRoute := f.shadowingRoute(g, at)
		if shadowingRoute == nil {
			return
		}
		by = cmp.Or(by, shadowingRoute)
	}
	at := g.first.path.At
	if !at.IsSet() {
		at = g.first.at
	}
	if slices.Contains(f.r.advised, g.first) {
		f.r.Warnf(at, "the suggested regex would be unreachable: %s", f.advice(g, by))
		return
	}
	// If a route with access control is shadowed, its backend is left unprotected. Shadowing by a prefix
	// route is only a warning, because 0.2.0 accepted such configs, and so is shadowing among explicitly ranked routes.
	behindPrefix := by.first.match.Or("prefix") == "prefix" && by.place(site{}) != g.place(site{})
	ranked := by.priority() != g.priority() || by.first.order.IsSet() || g.first.order.IsSet()
	report, consequence := f.r.Warnf, ""
	switch {
	case !g.restrictsAccess():
	case !behindPrefix && !ranked:
		report = f.r.Refusef
	case by.first.order.IsSet() || g.first.order.IsSet():
		consequence = "; this route's auth and ip options are not enforced"
	}
	report(at, "unreachable route: %s%s", f.advice(g, by), consequence)
}

// shadowingRoute returns a route that shadows g on a listener and host, or nil if none is known.
func (f *reach) shadowingRoute(g *routeGroup, of site) *routeGroup {
	if at := g.place(of); f.wide[at] {
		if by := f.shadowingSamePath(g, f.conditional[at]); by != nil {
			return by
		}
	}
	if g.first.match.Value != "regex" {
		return nil
	}
	begins, known := f.begins[g.first]
	if !known {
		begins = syntax.RegexPrefixOf(g.first.path.Value)
	}
	const exact, prefix = resourcev1.PathMatch_PATH_MATCH_EXACT, resourcev1.PathMatch_PATH_MATCH_PREFIX
	if by := f.shadowingRouteAt(g, g.placeFor(exact, begins.Literal, of)); by != nil && begins.Only {
		return by
	}
	end := len(begins.Literal)
	if !begins.Segment || strings.HasSuffix(begins.Literal, "/") {
		end = strings.LastIndexByte(begins.Literal, '/')
	}
	for ; end > 0; end = strings.LastIndexByte(begins.Literal[:end], '/') {
		if by := f.shadowingRouteAt(g, g.placeFor(prefix, begins.Literal[:end], of)); by != nil {
			return by
		}
	}
	if by := f.shadowingRouteAt(g, g.placeFor(prefix, "/", of)); by != nil {
		return by
	}
	rank, ranked := f.first[g.place(of)]
	for _, length := range f.lengths {
		if length > len(begins.Literal) {
			break
		}
		f.steps += length
		for _, other := range f.expressions[claim{begins.Literal[:length], of}] {
			earlier := !ranked && other.position < g.position || ranked && f.first[other.place(of)] < rank
			if other.priority() != g.priority() {
				earlier = other.priority() > g.priority()
			}
			if f.steps++; f.steps < maxReachSteps && earlier && other != g && other.covers(g) {
				return other
			}
		}
	}
	return nil
}

// shadowingRouteAt returns an exact or prefix route at the given place whose conditions subsume g's, or nil.
func (f *reach) shadowingRouteAt(g *routeGroup, at claim) *routeGroup {
	f.steps += len(at.rule)
	if f.steps > maxReachSteps {
		return nil
	}
	if by := f.claimant(at); by != nil {
		return by
	}
	for _, other := range f.conditional[at] {
		if f.steps++; f.steps < maxReachSteps && other.covers(g) {
			return other
		}
	}
	return nil
}

// shadowingSamePath returns a route with the same path that shadows g. Several routes may jointly cover g's
// methods.
func (f *reach) shadowingSamePath(g *routeGroup, all []*routeGroup) *routeGroup {
	conditions := g.first.conditions()
	if conditions.Count() == 0 && !f.ordered {
		return nil
	}
	left := slices.Clone(conditions.Methods)
	for _, other := range all {
		if f.steps++; other == g || f.steps > maxReachSteps {
			return nil
		}
		c := other.first.conditions()
		methods := c.Methods
		c.Methods = nil
		if !covers(c, conditions) || !other.coversClients(g) {
			continue
		}
		left = slices.DeleteFunc(left, func(method string) bool { return slices.Contains(methods, method) })
		if len(methods) == 0 || len(left) == 0 && len(conditions.Methods) > 0 {
			return other
		}
	}
	return nil
}

func isWide(c model.Conditions) bool {
	notExact := func(m *resourcev1.FieldMatch) bool {
		_, exact := m.Condition.(*resourcev1.FieldMatch_Exact)
		return !exact
	}
	return len(c.Methods) > 1 || len(c.Clients) > 0 ||
		slices.ContainsFunc(c.Headers, notExact) || slices.ContainsFunc(c.Query, notExact)
}

// covers reports whether every request that satisfies other's conditions also satisfies g's. False negatives are
// possible.
func (g *routeGroup) covers(other *routeGroup) bool {
	return covers(g.first.conditions(), other.first.conditions()) && g.coversClients(other)
}

func (g *routeGroup) coversClients(other *routeGroup) bool {
	return g.first.clients.Value.set.Covers(other.first.clients.Value.set)
}

// covers is like [routeGroup.covers], but ignores clients.
func covers(a, b model.Conditions) bool {
	if len(a.Methods) > 0 && (len(b.Methods) == 0 ||
		slices.ContainsFunc(b.Methods, func(m string) bool { return !slices.Contains(a.Methods, m) })) {
		return false
	}
	return coverFields(a.Headers, b.Headers) && coverFields(a.Query, b.Query)
}

func coverFields(a, b []*resourcev1.FieldMatch) bool {
	for _, wide := range a {
		i := slices.IndexFunc(b, func(m *resourcev1.FieldMatch) bool { return m.Name == wide.Name })
		if i < 0 || !coversField(wide, b[i]) {
			return false
		}
	}
	return true
}

func coversField(wide, one *resourcev1.FieldMatch) bool {
	_, isPresence := one.Condition.(*resourcev1.FieldMatch_Present)
	switch c := wide.Condition.(type) {
	case *resourcev1.FieldMatch_Present:
		return c.Present == (!isPresence || one.GetPresent())
	case *resourcev1.FieldMatch_Regex:
		if exact, ok := one.Condition.(*resourcev1.FieldMatch_Exact); ok {
			e, err := regexp.Compile(c.Regex)
			return err == nil && e.MatchString(exact.Exact)
		}
		return !isPresence && one.GetRegex() == c.Regex
	case *resourcev1.FieldMatch_Exact:
		exact, ok := one.Condition.(*resourcev1.FieldMatch_Exact)
		return ok && exact.Exact == c.Exact
	}
	return false
}

// advice describes the shadowing route and suggests how to make both routes reachable.
func (f *reach) advice(g, by *routeGroup) string {
	path, line := by.first.path.Or("/"), f.r.LineOf(by.first.at)
	below := by.first.at.Line > g.first.at.Line
	switch {
	case by.priority() != g.priority():
		return fmt.Sprintf("the route on %s matches all its requests with priority %d", line, by.priority())
	case by.place(site{}) == g.place(site{}) && by.order() != g.order():
		return fmt.Sprintf("the route on %s takes precedence for the same requests with order %d: "+
			"use a lower order here, or remove this route", line, by.order())
	case by.place(site{}) == g.place(site{}):
		if len(g.first.methods.Value) > 0 && len(by.first.methods.Value) > 0 {
			return fmt.Sprintf("the route on %s takes precedence for %s: "+
				"remove those methods from it, or remove this route",
				line, strings.Join(shared(g, by), " and "))
		}
		return fmt.Sprintf("the route on %s takes precedence for the same requests: "+
			"add another condition here, such as methods", line)
	case by.first.match.Value == "regex":
		return fmt.Sprintf("the regex on %s takes precedence for the same requests: move this route above it", line)
	case by.first.match.Value == "exact":
		return fmt.Sprintf("the route on %s matches exactly this path: remove one of them", line)
	case path == "/":
		move := ", and move it below this one"
		if below {
			move = ""
		}
		return fmt.Sprintf("the route on %s has the prefix /, and prefixes are matched before regexes: "+
			"use match: regex and path: '^/' there%s", line, move)
	}
	literal := syntax.RegexPrefixOf(g.first.path.Value).Literal
	longer := literal[:strings.LastIndexByte(literal, '/')]
	if len(longer) > len(path) {
		return fmt.Sprintf("the route on %s has the prefix %s, and prefixes are matched before regexes: "+
			"use match: prefix, path: %s and strip_path: false", line, path, longer)
	}
	return fmt.Sprintf("the route on %s has the prefix %s, and prefixes are matched before regexes: "+
		"use a separate route for each longer prefix, such as %s/v1", line, path, path)
}

// shared returns the methods common to both routes.
func shared(a, b *routeGroup) []string {
	return slices.DeleteFunc(slices.Clone(a.first.methods.Value), func(m string) bool {
		return !slices.Contains(b.first.methods.Value, m)
	})
}

// rank reads a priority or an order.
func (r matchDecoder) rank(v value) (int32, bool) {
	const most = math.MaxInt32
	if r.RecordsShape(v, func() shape {
		return shape{"type": []string{"integer", "string"}, "minimum": -most, "maximum": most, "pattern": "^(0|-?[1-9][0-9]*)$"}
	}) {
		return 0, false
	}
	n, err := strconv.ParseInt(v.Node.Value, 10, 32)
	if v.Node.Kind != yaml.ScalarNode || err != nil || n < -most || strconv.FormatInt(n, 10) != v.Node.Value {
		r.WrongValue(v, "expected an integer from -2147483647 to 2147483647, such as 10")
		return 0, false
	}
	return int32(n), true
}

// priorityIndex maps a path and site to its highest-priority unconditional route.
type priorityIndex map[claim]*routeGroup

func (s *routeSet) indexPriorities() priorityIndex {
	if !s.prioritized {
		return nil
	}
	index := make(priorityIndex)
	for _, g := range s.groups {
		if g.first.conditions().Count() > 0 || g.first.match.Value == "regex" {
			continue
		}
		for _, of := range g.first.sites() {
			at := claim{model.RuleText(nil, g.first.pathMatch(), g.first.path.Or("/"), ""), of}
			if other := index[at]; other == nil || other.priority() < g.priority() {
				index[at] = g
			}
		}
	}
	return index
}

func (g *routeGroup) priority() int32 { return g.first.priority.Value }

func (g *routeGroup) order() int32 { return g.first.order.Value }

// shadowing returns a higher-priority route that matches every request that g matches, or nil if none is known.
func (index priorityIndex) shadowing(g *routeGroup) (by *routeGroup) {
	if index == nil {
		return nil
	}
	rules := []string{"/"}
	if g.first.match.Value != "regex" {
		if rules = matchingRules(g.first.path.Or("/")); g.first.match.Value != "exact" {
			rules = rules[1:] // an exact route does not hide a prefix
		}
	}
	for _, of := range g.first.sites() {
		if by = index.above(g.priority(), rules, of); by == nil {
			return nil
		}
	}
	return by
}

// above returns a higher-priority route that uses one of the given path rules and applies to the given listener
// and host, or nil.
func (index priorityIndex) above(priority int32, rules []string, of site) *routeGroup {
	hosts := []string{of.host, ""}
	for rest, more := strings.TrimPrefix(of.host, "*."), true; more; {
		if _, rest, more = strings.Cut(rest, "."); more {
			hosts = append(hosts, "*."+rest)
		}
	}
	for _, host := range hosts {
		for _, rule := range rules {
			if other := index[claim{rule, site{of.listener, host}}]; other != nil && other.priority() > priority {
				return other
			}
		}
	}
	return nil
}
