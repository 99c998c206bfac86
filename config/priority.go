package config

import (
	"math"
	"slices"
	"strconv"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
)

func (r matchDecoder) priority(v value) (int32, bool) {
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

// mayBeOutranked reports whether path is also matched by a route that may outrank g by priority. It ignores
// hosts and conditions, and returns true once the comparison budget in *steps is exhausted.
func (s *routeSet) mayBeOutranked(g *routeGroup, path string, steps *int) bool {
	return s.prioritized && slices.ContainsFunc(s.groups, func(other *routeGroup) bool {
		if *steps--; other.order > 0 {
			*steps -= 100
		}
		if *steps < 0 {
			return true
		}
		rival := other.priority() > g.priority() || other != g && other.priority() == g.priority() && g.priority() != 0
		return rival && other.matches(path)
	})
}
