package config

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/loops"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// loopAdvice returns the warning that each redirect draws if it loops, by route. It must be called
// before the resources are built.
func (s *routeSet) loopAdvice() map[string]option[string] {
	advice := map[string]option[string]{}
	for _, g := range s.groups {
		to, path := g.redirect.Value, g.first.path.Or("/")
		if to == nil {
			continue
		}
		text := "creates a redirect loop: use a different path or host, or remove the route"
		if plain := !strings.Contains(to.To, "{") && syntax.IsBelow(to.To, path); plain &&
			g.first.match.Or("prefix") == "prefix" && to.To != path {
			text = "also matches this route, causing a redirect loop: set match: exact"
		}
		advice[g.name] = option[string]{At: g.redirect.At, Value: quote(to.To) + " " + text}
	}
	return advice
}

// warnLoops warns about the redirects in advice that loop.
func (s *routeSet) warnLoops(advice map[string]option[string], out *model.Resources) {
	if len(advice) == 0 || s.r.Problems().HasErrors() {
		return
	}
	for _, name := range loops.Find(out) {
		if a, ok := advice[name]; ok {
			s.r.Warnf(a.At, "%s", a.Value)
		}
	}
}

// matchingRules returns the exact and prefix rules that match path, in order of precedence.
func matchingRules(path string) []string {
	rules := []string{"= " + path}
	for end := len(path); end > 0; end = strings.LastIndexByte(path[:end], '/') {
		if path[end-1] != '/' {
			rules = append(rules, path[:end])
		}
	}
	return append(rules, "/")
}

// warnOwnListeners warns about backends and mirrors whose address is one of the node's listeners. Forwarding to a
// different listener that has routes is a deliberate chain, and draws no warning.
func (s *routeSet) warnOwnListeners(tcp tcpRoutes, listeners map[string]*resourcev1.Listener) {
	byPort, defaults := map[uint32][]string{}, []string{model.ListenerName}
	for name, l := range listeners {
		byPort[l.Port] = append(byPort[l.Port], name)
		if l.GetAdditional().GetDefault() {
			defaults = append(defaults, name)
		}
	}
	routed, warned := map[string]bool{}, map[place]bool{} // a mirror in server.defaults belongs to many routes
	check := func(from []string, at place, host string, port uint32) {
		for _, name := range byPort[port] {
			if reaches(host, listeners[name].Host) && (slices.Contains(from, name) || !routed[name]) && !warned[at] {
				warned[at] = true
				s.r.Warnf(at, "%s port %d is the node's own listener %s, so the node would forward to itself: "+
					"use the application's address, or change the listener's port", host, port, model.ListenerDisplayName(name))
			}
		}
	}
	checkBackends := func(from []string, backends []backend) {
		for i := range backends {
			if b := &backends[i]; b.source == nil {
				check(from, b.at, b.host.Or("localhost"), b.port.Or(80))
			}
		}
	}
	servedBy := func(g *routeGroup) []string { return g.first.listeners.Or(defaults) }
	for _, g := range s.groups {
		for _, name := range servedBy(g) {
			routed[name] = true
		}
	}
	for _, t := range tcp {
		routed[t.listener.Value] = true
	}
	for _, t := range tcp {
		checkBackends([]string{t.listener.Value}, t.backends.Value)
	}
	for _, g := range s.groups {
		if g.directResponse().IsSet() {
			continue
		}
		checkBackends(servedBy(g), g.backends)
		mirror := g.mirror
		if !mirror.IsSet() && s.defaults != nil {
			mirror = s.defaults.mirror
		}
		for _, m := range mirror.Value {
			check(servedBy(g), mirror.At, m.Backend.Host, m.Backend.Port)
		}
	}
}

// reaches reports whether a node's connection to host is known to arrive at its own listener on the host listen.
func reaches(host, listen string) bool {
	for _, to := range localAddresses(host) {
		if to.IsLoopback() && overlap(to.String(), listen) || listen == "localhost" && slices.Contains(loopbacks, to) {
			return true
		}
	}
	return strings.EqualFold(host, listen)
}

var loopbacks = []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()}

// localAddresses returns the addresses to which a connection to host goes, if they are known without DNS.
func localAddresses(host string) []netip.Addr {
	name := strings.TrimSuffix(strings.ToLower(host), ".")
	switch ip, _ := netip.ParseAddr(name); {
	case name == "localhost", strings.HasSuffix(name, ".localhost"), ip == netip.IPv6Unspecified(): // RFC 6761 section 6.3
		return loopbacks
	case ip == netip.IPv4Unspecified():
		return loopbacks[:1]
	default:
		return []netip.Addr{ip.Unmap()}
	}
}
