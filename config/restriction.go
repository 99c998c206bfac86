package config

import (
	"slices"

	"github.com/pyserve/pyserve/config/legacy"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// MissingRestrictions returns the problems of a stored document that are about restrictions of access: those that nodes do not support, and those that
// served, the resources that were made from it, do not have, because an earlier version did not support them. The document's files are not needed.
func MissingRestrictions(document []byte, served *model.Resources) Problems {
	all := []Tolerance{legacy.WithoutAddresses, legacy.WithoutPasswords, legacy.WithoutRates}
	problems := accessProblems(document, all)
	if len(problems) == 0 {
		return nil // most documents have no such setting, and need no comparison
	}
	missing := all // for a document that cannot be parsed
	parseNames(document, func(names *model.Resources) bool {
		missing = lackingIn(served, names)
		return len(missing) == 0
	})
	if len(missing) == len(all) {
		return problems
	}
	return accessProblems(document, missing)
}

// accessProblems returns the problems of a stored document that are about restrictions of access. Settings for the policies in missing are problems.
func accessProblems(document []byte, missing []Tolerance) Problems {
	_, problems := Parse(document, nil, append([]Tolerance{AllowEmpty, AcceptedBefore}, missing...)...)
	return slices.DeleteFunc(problems, func(p Problem) bool { return !p.Access })
}

// lackingIn returns which policies a route of wanted has and the same route of served does not.
func lackingIn(served, wanted *model.Resources) (missing []Tolerance) {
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
