package translate

import (
	"cmp"
	"slices"

	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/config/model"
)

// This file finds the rules whose requests go to other rules. The config parser has similar checks, but
// needs the whole config, and advises on lines and keys that the author of a route cannot change.

// ruleInfo describes the rule of a match.
type ruleInfo struct {
	object   Object
	label    string
	grpc     bool
	ingress  bool
	yields   bool // see [IngressRoute]
	policies []objectKey
	services []string // empty if the rule forwards no requests
	// access has the access options that the policies set. The value is false for "off".
	access map[string]bool
}

// describe returns the ruleInfo of a translated rule with the given Services.
func (b *ruleBuilder) describe(rule *gatewayv1.HTTPRouteRule, services []string) *ruleInfo {
	info := &ruleInfo{
		object: b.object, label: b.label, grpc: b.kind == kindGRPCRoute, ingress: b.ingress != nil,
		yields: b.ingress != nil && b.ingress.Yields, services: slices.Clone(services),
	}
	for _, f := range rule.Filters {
		if ref := f.ExtensionRef; ref != nil {
			info.policies = append(info.policies,
				referenceKey(b.object, "", ref.Group, ref.Kind, nil, ref.Name))
		}
	}
	for _, option := range []string{"auth", "ip"} {
		if value := b.options[option]; value != nil {
			if info.access == nil {
				info.access = map[string]bool{}
			}
			_, info.access[option] = value.(mapping)
			b.restrictsAccess = b.restrictsAccess || info.access[option]
		}
	}
	return info
}

// skipsPolicyOf reports whether r forwards requests without one of other's policies.
func (r *ruleInfo) skipsPolicyOf(other *ruleInfo) bool {
	missing := func(policy objectKey) bool { return !slices.Contains(r.policies, policy) }
	return len(r.services) > 0 && slices.ContainsFunc(other.policies, missing)
}

// bypasses reports whether r forwards requests to a Service of other without one of its access options.
// An explicit "off" shows that this is intended.
func (r *ruleInfo) bypasses(other *ruleInfo) bool {
	for option, on := range other.access {
		if _, set := r.access[option]; on && !set {
			return slices.ContainsFunc(r.services, func(s string) bool {
				return slices.Contains(other.services, s)
			})
		}
	}
	return false
}

// nameFor names r in a message to the author of another rule.
func (r *ruleInfo) nameFor(reader *ruleInfo) string {
	switch {
	case r.object == reader.object:
		return r.label
	case r.object.GetNamespace() != reader.object.GetNamespace():
		return "a route of another namespace"
	case r.ingress:
		return "Ingress " + r.object.GetName()
	}
	return r.label + " of " + keyOf(r.object).kind + " " + r.object.GetName()
}

// finding says that requests for a path go to the match by, instead of the match hidden.
type finding struct {
	hidden, by *match
	path       string
	cause      string // empty if by has a more specific hostname
}

func (f finding) warning(host string) *problem {
	rule := f.hidden.rule
	by := f.by.rule.nameFor(rule)
	if f.cause == "" {
		return problemf("", "%s: its policy does not apply to %s, where %s has the same backend: "+
			"add the policy there",
			rule.label, host, by)
	}

	effect := "hidden"
	if f.by.rule.skipsPolicyOf(rule) {
		effect = "hidden, so its policy is not applied"
	}
	return problemf("", "%s: %s: requests such as %s%s go to %s, %s", rule.label, effect, host,
		f.path, by, f.cause)
}

// isUpgrade reports whether the requests are only redirected to HTTPS, where the hidden rule may get them.
func (f finding) isUpgrade(p *port) bool {
	r := f.by.action.redirect
	return !p.isHTTPS() && r != nil && ptr.Deref(r.Scheme, "") == "https" && f.hidden.action.redirect == nil
}

// hostKey is a comparable list of a host's routes, newest first. It is the cache key of their findings.
type hostKey struct {
	rules *ruleSet
	wider bool // the route has a less specific hostname
	older any  // a hostKey, or nil
}

// findHiddenRules sets the warnings of the Gateway's bindings. It analyzes only hosts whose routes
// have changed.
func (g *gateway) findHiddenRules(s *snapshot) {
	if !slices.ContainsFunc(g.bindings, (*binding).needsAnalysis) {
		return
	}

	var hosts []address
	routes := make(map[address][]*binding, len(g.bindings))
	guards := map[address][]*binding{} // the routes that restrict access on a wildcard or on any host
	for _, b := range g.bindings {
		if b.overLimit != nil || len(b.reported().matches) == 0 {
			continue
		}
		for _, site := range b.sites {
			at := address{site.listener.port, site.host}
			if len(routes[at]) == 0 {
				hosts = append(hosts, at)
			}
			routes[at] = append(routes[at], b)
			if b.guards(site) {
				guards[at] = append(guards[at], b)
			}
		}
	}

	reported := map[[2]*ruleInfo]bool{}
	for _, at := range hosts {
		var wider []*binding
		if len(guards) > 0 {
			for pattern := range covering(at.host) {
				if pattern != at.host {
					wider = append(wider, guards[address{at.port, pattern}]...)
				}
			}
		}
		findings := s.hostFindings(routes[at], wider)
		if len(findings) == 0 {
			continue
		}
		for _, b := range slices.Concat(routes[at], wider) {
			for _, f := range findings[b.rules] {
				pair := [2]*ruleInfo{f.hidden.rule, f.by.rule}
				if !reported[pair] && !f.isUpgrade(at.port) {
					reported[pair] = true
					b.hidden = b.hidden.join(f.warning(at.host))
				}
			}
		}
	}
}

// needsAnalysis reports whether a route can cause a finding. Package ingress orders the rules of
// Ingresses on one host.
func (b *binding) needsAnalysis() bool {
	return b.ingress == nil || slices.ContainsFunc(b.sites, b.guards)
}

// guards reports whether the route restricts access on a site that has a wildcard or no host.
func (b *binding) guards(s site) bool {
	return b.rules.restrictsAccess && (s.host == "" || s.host[0] == '*')
}

// hostFindings analyzes the routes of one host, oldest first, and the guards of less specific hosts.
func (s *snapshot) hostFindings(routes, wider []*binding) map[*ruleSet][]finding {
	hasRoute := func(b *binding) bool { return b.ingress == nil }
	if len(wider) == 0 && (len(routes) == 1 && len(routes[0].rules.matches) == 1 ||
		!slices.ContainsFunc(routes, hasRoute)) {
		return nil
	}

	var key any
	for i, b := range slices.Concat(routes, wider) {
		key = hostKey{b.rules, i >= len(routes), key}
	}
	return memoize(s, key, func() map[*ruleSet][]finding {
		findings := map[*ruleSet][]finding{}
		h := newHostIndex(routes)
		collect := func(bindings []*binding, check func(*match) finding) {
			for _, b := range bindings {
				for _, m := range b.rules.matches {
					if f := check(m); f.by != nil && f.by.rule != m.rule {
						findings[b.rules] = append(findings[b.rules], f)
					}
				}
			}
		}
		collect(wider, h.checkBypass)
		collect(routes, h.checkHidden)
		return findings
	})
}

// hostIndex predicts which match of a host gets a request.
type hostIndex struct {
	first   map[matchKey]*match
	regexes []pathMatch // in order of precedence
	budget  int         // regex instructions times bytes, since each regex is tried on the samples of later ones
}

type matchKey struct {
	pathMatch
	conditions string
	grpc       bool
}

func newHostIndex(routes []*binding) *hostIndex {
	h := &hostIndex{first: map[matchKey]*match{}, budget: 50_000_000}
	listed := map[pathMatch]bool{}
	for _, b := range routes {
		for _, m := range b.rules.matches {
			key := matchKey{m.pathMatch, m.conditions, m.rule.grpc}
			h.first[key] = cmp.Or(h.first[key], m)
			if m.isRegex() && !listed[m.pathMatch] {
				listed[m.pathMatch] = true
				h.regexes = append(h.regexes, m.pathMatch)
			}
		}
	}
	return h
}

// covering returns a match with the given path whose conditions hold for all requests of m, or nil.
func (h *hostIndex) covering(path pathMatch, m *match) *match {
	find := func(grpc bool) *match {
		return cmp.Or(h.first[matchKey{path, m.conditions, grpc}], h.first[matchKey{path, "", grpc}])
	}
	switch {
	case m.rule.grpc:
		return cmp.Or(find(true), find(false))
	case path.kind == gatewayv1.PathMatchRegularExpression: // see [httpPaths.split]
		return find(false)
	}
	return cmp.Or(find(false), find(true))
}

// lookup returns the match that gets m's requests for a path, or nil if none is known.
func (h *hostIndex) lookup(path string, m *match) *match {
	found := h.covering(pathMatch{kind: gatewayv1.PathMatchExact, path: path}, m)
	for prefix := path; found == nil && prefix != "/"; prefix = model.ParentPath(prefix) {
		found = h.covering(pathMatch{kind: gatewayv1.PathMatchPathPrefix, path: prefix}, m)
	}
	if found != nil {
		return found
	}

	for _, regex := range h.regexes {
		other := h.covering(regex, m)
		h.budget -= len(path) * (1 + ptr.Deref(other, match{}).regexSize)
		if h.budget < 0 {
			return nil
		}
		if other != nil && other.sampled().regex.MatchString(path) {
			return other
		}
	}
	return h.covering(catchAll, m)
}

// checkHidden checks whether another match of the host takes m's requests. Package ingress reports the
// conflicts between Ingresses.
func (h *hostIndex) checkHidden(m *match) finding {
	isOther := func(by *match) bool {
		return by != nil && by.rule != m.rule && !(by.rule.ingress && m.rule.ingress)
	}
	first := h.first[matchKey{m.pathMatch, m.conditions, m.rule.grpc}]
	grpc := cmp.Or(h.first[matchKey{m.pathMatch, m.conditions, true}],
		h.first[matchKey{m.pathMatch, "", true}])
	switch {
	case m.fallback || m.rule.yields:
		return finding{}
	case isOther(first) && len(m.sampled().all) > 0:
		return finding{
			m, first, m.sampled().all[0], "which has the same match and is older or listed first",
		}
	case !m.rule.grpc && grpc != nil && grpc.rule.bypasses(m.rule) && len(m.sampled().all) > 0:
		return finding{m, grpc, m.sampled().all[0], "if they have the method POST and a gRPC content type"}
	case !m.isRegex() && m.pathMatch != catchAll:
		return finding{}
	}

	var partial, whole finding
	taken := 0
	for _, path := range m.sampled().all {
		by := h.lookup(path, m)
		if !isOther(by) {
			continue
		}
		f := finding{m, by, path, "since exact paths and prefixes are tried before regexes"}
		if by.isRegex() {
			f.cause = "since regexes are tried in order of age and position, and before the prefix /"
		}
		taken++
		whole = cmp.Or(whole, f)
		if m.isRegex() && by.rule.skipsPolicyOf(m.rule) && slices.Contains(m.sampled().typical, path) {
			partial = cmp.Or(partial, f)
		}
	}
	if taken == len(m.sampled().all) {
		return whole
	}
	return partial
}

// checkBypass checks whether the host gives access to what guard, a match of a less specific host,
// restricts.
func (h *hostIndex) checkBypass(guard *match) finding {
	if len(guard.rule.access) == 0 {
		return finding{}
	}
	for _, path := range guard.sampled().typical {
		if by := h.lookup(path, guard); by != nil && by.rule.bypasses(guard.rule) {
			return finding{hidden: guard, by: by, path: path}
		}
	}
	return finding{}
}
