package config

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// checkingNames is for callers that only need the names of files. Missing access restrictions are then only warnings.
const checkingNames Tolerance = 1 << 7

// restrictf reports a setting that restricts access and that nodes do not support. It is an error even for a document
// that is already active, because a warning would leave the backends open. Messages never quote values, which may be
// passwords.
func (r *reader) restrictf(l located, format string, args ...any) {
	before := len(r.errors)
	r.problemf(r.tolerates(checkingNames), l, format, args...)
	for i := range r.errors[before:] {
		r.errors[before+i].Access = true
	}
}

// restricting calls read for a setting that restricts access. Its errors are then like those of restrictf.
func (r *reader) restricting(read func()) {
	kept, more := len(r.errors), r.errorsMore
	read()
	for i := range r.errors[kept:] {
		r.errors[kept+i].Access = true
	}
	if r.tolerates(checkingNames) {
		r.excuse(kept, more)
	}
}

// These are for a document that was applied by a version without the policy: PyServe's settings for it had no effect.
const (
	withoutAddresses Tolerance = 1<<7 + 1 + iota
	withoutPasswords
	withoutRates
)

// MissingRestrictions returns the problems of a stored document that are about restrictions of access: those that nodes do not support, and those that
// served, the resources that were made from it, do not have, because an earlier version did not support them. The document's files are not needed.
func MissingRestrictions(document []byte, served *model.Resources) Problems {
	all := []Tolerance{withoutAddresses, withoutPasswords, withoutRates}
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
		missing = append(missing, withoutAddresses)
	}
	if lacks(func(r *resourcev1.Route) bool { return r.GetAuth() != nil }) {
		missing = append(missing, withoutPasswords)
	}
	if lacks(func(r *resourcev1.Route) bool { return r.GetRateLimit() != nil }) {
		missing = append(missing, withoutRates)
	}
	return missing
}

const (
	noAddressRules   = "the cluster does not use this setting: write ip: {allow: […], deny: […]} below server.defaults, or in its routes, and delete this"
	noAuthentication = "the cluster does not use this setting: write auth below server.defaults, or in its routes, and delete this"
	noCSRFCheck      = "CSRF tokens stay with the application, which has given them out: let it check them, and delete this"
	noSuchRule       = "nodes do not support this access rule: restrict access on the backend, and delete this"
)

// restrictionKinds classifies PyServe's security settings by a part of their name. The first match counts.
var restrictionKinds = []struct {
	parts  []string
	advice string // what to write instead; empty if the setting does not restrict access
}{
	{[]string{"cors", "origin"}, ""},
	{[]string{"agent"}, noSuchRule},
	{[]string{"method"}, "write methods in its routes, and delete this"},
	{[]string{"host"}, "write hosts in its routes, and delete this"},
	{[]string{"body", "request_size", "upload"}, "write max_body_bytes below server.defaults, or in its routes, and delete this"},
	{[]string{"csrf", "xsrf"}, noCSRFCheck},
	{[]string{"allowed_header", "expose"}, ""},
	{[]string{"auth", "password", "user", "credential", "token", "jwt", "api_key", "login", "secret"}, noAuthentication},
	{[]string{"rate", "throttl", "requests_per", "burst"}, "rate"},
	{[]string{"header", "hsts", "csp", "content_security", "frame_options", "xss", "referrer", "nosniff"}, ""},
	{[]string{"ip_", "ips", "_ip", "address", "network", "whitelist", "blacklist", "allow", "deny", "block", "geo", "countr"}, noAddressRules},
}

// security reads PyServe's security settings. Those that have a counterpart become policies. Of the others, it rejects those that restrict access,
// and warns of the rest.
func (r *reader) security(v value, into *securitySettings) {
	if !r.isActive(v) {
		return
	}
	if v.node.Kind != yaml.MappingNode {
		r.restrictf(v, noSuchRule)
		return
	}
	for name, node := range pairs(v.node) {
		child := v.at(name.Value, node)
		if name.Value == "enabled" || !r.isActive(child) {
			continue
		}
		if r.securityPolicy(name.Value, child, into) {
			continue
		}
		at, advice := placeOf(name, child.step), restrictionBy(name.Value)
		switch advice {
		case "":
			r.warnf(at, "the cluster does not use this setting: write %s", responseHeadersFor(child))
		case "rate":
			r.restrictf(at, "the cluster does not use this setting: write %s below server.defaults, or in its routes, and delete this", rateLimitFor(child))
		default:
			r.restrictf(at, "%s", advice)
		}
	}
}

// accessWords matches the names of settings and extensions that restrict access.
var accessWords = regexp.MustCompile(`(?i)(?:^|[_-])(?:ips?|(?:allowed|blocked)ips?|auth(?:entication|orization|_basic.*)?|(?:allow|deny|block|white|black)_?list|passwords?|credentials|api_?keys?|jwt|csrf|acls?|firewall|waf|access_control|limit_req.*)(?:[_-]|$)|^(?:allow|deny|satisfy)$`)

// accessRule returns what to do about a setting of PyServe or nginx that restricts access, or "" if name does not
// indicate one.
func accessRule(name string) string {
	if !accessWords.MatchString(name) {
		return ""
	}
	if advice := restrictionBy(name); advice != "" && advice != "rate" {
		return advice
	}
	return noSuchRule
}

// refuseRestrictions reports settings that restrict access in a section that is otherwise unused. It returns whether
// there were any.
func (r *reader) refuseRestrictions(v value) (found bool) {
	if v.node.Kind != yaml.MappingNode || !r.isActive(v) {
		return false
	}
	for name, node := range pairs(v.node) {
		child := v.at(name.Value, node)
		if advice := accessRule(name.Value); advice != "" && r.isActive(child) {
			r.restrictf(placeOf(name, child.step), "%s", advice)
			found = true
		} else if r.refuseRestrictions(child) {
			found = true
		}
	}
	return found
}

func restrictionBy(name string) string {
	name = strings.ReplaceAll(strings.ToLower(name), "-", "_")
	if name == "ip" {
		return noAddressRules
	}
	for _, kind := range restrictionKinds {
		if slices.ContainsFunc(kind.parts, func(part string) bool { return strings.Contains(name, part) }) {
			return kind.advice
		}
	}
	return noSuchRule
}

// isActive reports whether a setting has an effect. PyServe's settings are off if they are empty or have enabled:
// false.
func (r *reader) isActive(v value) bool {
	switch v.node.Kind {
	case yaml.MappingNode:
		active := false
		for name, node := range pairs(v.node) {
			is := r.isActive(v.at(name.Value, node))
			if name.Value == "enabled" && !is {
				return false
			}
			active = active || is
		}
		return active
	case yaml.SequenceNode:
		return len(v.node.Content) > 0
	}
	return !isNull(v.node) && v.node.Value != "" && v.node.Value != "0" && !r.isOff(v)
}

// rateLimitFor translates PyServe's rate_limiting into the rate_limit of a route.
func rateLimitFor(v value) string {
	number := func(name, initial string) string {
		for key, node := range pairs(v.node) {
			if n := target(node); key.Value == name && n.Tag == integerTag {
				return n.Value
			}
		}
		return initial
	}
	if v.node.Kind != yaml.MappingNode {
		return "rate_limit: {requests: 60, per: 1m}"
	}
	out := fmt.Sprintf("rate_limit: {requests: %s, per: 1m", number("requests_per_minute", "60"))
	if burst := number("burst", ""); burst != "" {
		out += ", burst: " + burst
	}
	return out + "}"
}

// responseHeadersFor returns what to write instead of settings that only add response headers.
func responseHeadersFor(v value) string {
	if v.node.Kind == yaml.MappingNode && v.has("origins") {
		return "cors: {origins: […]} below server.defaults, or in its routes"
	}
	return "response_headers: {set: {X-Frame-Options: DENY}} and so on below server.defaults"
}
