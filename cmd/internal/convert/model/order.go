package model

import (
	"net/http"
	"reflect"
	"slices"
	"strings"
)

const (
	// maxCompared is the maximum number of routes to compare pairwise. Longer lists are not simplified, and
	// each route gets a distinct priority.
	maxCompared = 3000
	// priorityStep is the gap between generated priorities. It leaves room for routes that users add.
	priorityStep = 10
)

// dropHidden removes the sockets on which a route is unreachable, and drops routes that have no sockets left.
func dropHidden(routes []*route) (kept []*route) {
	if len(routes) > maxCompared {
		return routes
	}
	for _, r := range routes {
		var by *route
		hidden := func(sockets ...Socket) bool {
			part := r.region
			part.sockets = sockets
			i := slices.IndexFunc(kept, func(earlier *route) bool { return earlier.covers(&part) })
			if i >= 0 {
				by = kept[i]
			}
			return i >= 0
		}
		open := slices.DeleteFunc(slices.Clone(r.sockets), func(s Socket) bool { return hidden(s) })
		switch {
		case len(open) > 0 || r.sockets == nil && !hidden():
			r.sockets, kept = open, append(kept, r)
		case by.closed && !r.action.refuses():
			by.hidden = append(by.hidden, r)
		}
	}
	return kept
}

// simplify replaces regexes with prefixes where possible, and removes routes that a later route makes
// redundant.
func simplify(routes []*route) []*route {
	if len(routes) > maxCompared {
		return routes
	}
	for i, r := range routes {
		if r.path == nil || r.path.kind != kindPrefix || !strings.HasSuffix(r.path.lead, "/") ||
			strings.HasSuffix(r.path.lead, "//") {
			continue
		}
		bare := r.region
		bare.path = Exact(strings.TrimSuffix(r.path.lead, "/"))
		if slices.ContainsFunc(routes[:i], func(earlier *route) bool { return earlier.covers(&bare) }) {
			r.path, r.widened = subtree(bare.path.lead), true
		}
	}
	for i := len(routes) - 1; i >= 0; i-- {
		r := routes[i]
		// Keep routes with a rewrite, because strip_path handles the bare prefix differently.
		if r.why != nil || r.action.Rewrite != nil || r.action.Redirect != nil && r.action.Redirect.Groups != nil {
			continue
		}
		for _, later := range routes[i+1:] {
			same := later.key == r.key && reflect.DeepEqual(later.ip, r.ip)
			if same && !later.closed && later.covers(&r.region) {
				routes = slices.Delete(routes, i, i+1)
				break
			}
			if !same && later.overlaps(&r.region) {
				break
			}
		}
	}
	return routes
}

// ambiguousPath matches paths that a decoding proxy interprets differently from every normalization that
// nodes check against restricted routes. In PCRE, $ also matches before a final line feed.
const ambiguousPath = `%0[0A]|(//|%2F).*(;|%3B|%5C)|(;|%3B|%5C).*(//|%2F)`

// protectRefusals prevents alternative encodings of a denied path from reaching a backend. Nodes provide this
// protection automatically only for routes that respond with 401 or 403 or have an ip or auth option, and
// partially for routes that respond with 404.
func protectRefusals(routes []*route, decodes bool, sockets []Socket) []*route {
	var forwards []*route
	for _, r := range routes {
		if r.action.usesPath() {
			forwards = append(forwards, r)
		}
	}
	exposed := false
	for _, r := range routes {
		anyPath := r.region
		anyPath.path = nil
		if !r.restricts() || !slices.ContainsFunc(forwards, func(other *route) bool {
			return other.path != r.path && other.overlaps(&anyPath)
		}) {
			continue
		}
		exposed = true
		status := r.action.status()
		if r.action.refuses() && status != http.StatusUnauthorized && status != http.StatusForbidden {
			// Nodes route /a;x like /a, unless the route that matches /a;x has a semicolon in its path.
			path := Prefix("/")
			if r.path != nil {
				path = r.path
			}
			r.path = newPattern(kindRegex, path.lead, path.regex+";?")
			if decodes && status != http.StatusNotFound && r.ip == nil {
				r.ip = &ipSection{Allow: []string{"0.0.0.0/0", "::/0"}}
				r.comment = "With ip, nodes also deny other encodings of these paths."
			}
		}
	}
	if !exposed || !decodes {
		return routes
	}
	return slices.Insert(routes, 0, &route{
		region:  region{sockets: sockets, path: newPattern(kindRegex, "", ambiguousPath)},
		outcome: outcome{name: "ambiguous-path", action: Status(http.StatusBadRequest)},
		comment: "Ambiguous paths could bypass the access rules below.",
	})
}

// prioritize gives each route the lowest priority at which it takes precedence over all later routes.
func prioritize(routes []*route) {
	// Nodes evaluate routes with the same regex and host as a group, at the position of the group's first route.
	first, start := map[string]int{}, make([]int, len(routes))
	for i, r := range routes {
		start[i] = i
		for h := 0; r.path != nil && h < max(len(r.hosts), 1); h++ {
			key := r.path.regex
			if r.hosts != nil {
				key += " " + r.hosts[h]
			}
			if _, ok := first[key]; !ok {
				first[key] = i
			}
			start[i] = min(start[i], first[key])
		}
	}
	for i, r := range slices.Backward(routes) {
		if len(routes) > maxCompared {
			r.priority = len(routes) - 1 - i
			continue
		}
		for j := i + 1; j < len(routes); j++ {
			needed := routes[j].priority
			if !r.precedes(&routes[j].region, start[j] > i) {
				needed += priorityStep
			}
			if needed > r.priority && r.overlaps(&routes[j].region) {
				r.priority = needed
			}
		}
	}
}

// precedes reports whether nodes prefer r to o at equal priority (docs/reference/routes.md, "Precedence"). It may
// report false negatives. inOrder is set if r's regex is tried before o's.
func (r *region) precedes(o *region, inOrder bool) bool {
	if !slices.Equal(r.hosts, o.hosts) {
		isWildcard := func(host string) bool { return strings.HasPrefix(host, "*") }
		switch {
		case r.hosts == nil || o.hosts == nil:
			return o.hosts == nil
		case slices.ContainsFunc(r.hosts, isWildcard):
			return false
		case !listsOverlap(r.hosts, o.hosts, equal):
			return true // only o's wildcards can match
		}
	}
	own, other := r.pathRank(), o.pathRank()
	switch {
	case own != other:
		return own > other
	case own < 0 && r.path.regex != o.path.regex:
		return inOrder
	}
	return r.conditions() > o.conditions()
}

// conditions returns the number of conditions that nodes count for precedence.
func (r *region) conditions() int {
	return (&region{methods: r.methods, fields: r.fields, clients: r.clients}).size()
}

// pathRank returns the precedence of r's path. Exact paths rank highest, followed by prefixes in order of
// decreasing length. Regexes have a negative rank.
func (r *region) pathRank() int {
	switch {
	case r.path == nil:
		return 0
	case r.path.kind == kindExact:
		return 1 << 30
	case r.path.kind == kindSubtree:
		return len(r.path.lead)
	}
	return -1
}
