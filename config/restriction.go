package config

import (
	"slices"

	"github.com/pyserve/pyserve/config/legacy"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// MissingRestrictions returns the access control problems of a stored config: restrictions that nodes do not
// support, and restrictions missing from served because an earlier version generated those resources. It does
// not need the config's files.
func MissingRestrictions(document []byte, served *model.Resources) Problems {
	all := []Tolerance{legacy.WithoutAddresses, legacy.WithoutPasswords, legacy.WithoutRates}
	problems := accessProblems(document, all)
	if len(problems) == 0 {
		return nil // the common case: no such settings, so nothing to compare
	}
	missing := all // fallback if the config cannot be parsed
	parseNames(document, func(names *model.Resources) bool {
		missing = missingPolicies(served, names)
		return len(missing) == 0
	})
	if len(missing) == len(all) {
		return problems
	}
	return accessProblems(document, missing)
}

// accessProblems returns the access control problems of a stored config, treating the policies in missing as
// unsupported.
func accessProblems(document []byte, missing []Tolerance) Problems {
	_, problems := Parse(document, nil, append([]Tolerance{AllowEmpty, AcceptedBefore}, missing...)...)
	return slices.DeleteFunc(problems, func(p Problem) bool { return !p.Access })
}

// missingPolicies returns the policies that are set on a route in wanted but not on the same route in served.
func missingPolicies(served, wanted *model.Resources) (missing []Tolerance) {
	routes := model.RoutesByKey(served.Routes)
	lacks := func(has func(*resourcev1.Route) bool) bool {
		for _, r := range wanted.Routes {
			if has(r) && !has(routes[model.RouteKey(r)]) {
				return true
			}
		}
		return false
	}
	if lacks(func(r *resourcev1.Route) bool { return r.GetIp() != nil }) {
		missing = append(missing, legacy.WithoutAddresses)
	}
	if lacks(func(r *resourcev1.Route) bool { return r.GetAuth() != nil }) {
		missing = append(missing, legacy.WithoutPasswords)
	}
	if lacks(func(r *resourcev1.Route) bool { return r.GetRateLimit() != nil }) {
		missing = append(missing, legacy.WithoutRates)
	}
	return missing
}
