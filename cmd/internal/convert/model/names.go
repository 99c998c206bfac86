package model

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
)

// punctuation matches all but letters, digits and single dots, so that names need no shell quoting.
var punctuation = regexp.MustCompile(`[^[:alnum:]]{2,}|[^[:alnum:].]`)

func slug(text string) string { return strings.Trim(punctuation.ReplaceAllString(text, "-"), "-.") }

// routeNames maps the names in use to the last number that was appended to them, or 1.
type routeNames map[string]int

// add returns a unique name for a route, or "" if its rule has none.
func (used routeNames) add(r *route) string {
	base := r.name
	switch {
	case base == "":
		return ""
	case r.action.Redirect != nil:
		base += " redirect"
	case r.action.Respond != nil:
		base += fmt.Sprint(" ", r.action.status())
	}

	// Commands prefer a route's name to a host, so the bare host would select only one of its routes.
	host, rest, _ := strings.Cut(base, " ")
	base = slug(host + " " + cmp.Or(slug(rest), "root"))

	name := base
	for used[name] > 0 {
		used[base]++
		name = fmt.Sprint(base, "-", used[base])
	}
	used[name] = 1
	return name
}
