package config

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/ipset"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// This file warns about access rules that are valid, but that a client can bypass.

// warnBypassedGuards warns about a protected route whose requests go to an unprotected route with
// the same backend and more specific hosts.
func (s *routeSet) warnBypassedGuards() {
	protected := map[string][]*routeGroup{} // by backend
	for _, g := range s.groups {
		wide := slices.ContainsFunc(g.first.claimedHosts(), func(host string) bool {
			return host == "" || host[0] == '*'
		})
		if wide && (g.auth.Value != nil || g.ip.Value != nil) {
			for _, address := range g.addresses() {
				protected[address] = append(protected[address], g)
			}
		}
	}
	if len(protected) == 0 {
		return
	}

	steps := maxReachSteps / 10
	warned := map[*routeGroup]bool{}
	for _, open := range s.groups {
		for _, address := range open.addresses() {
			for _, g := range protected[address] {
				if steps -= len(open.first.hosts.Value); steps < 0 {
					return
				}
				if len(open.first.hosts.Value) == 0 {
					break
				}
				if host := s.bypassedHost(g, open); host != "" && !warned[g] {
					warned[g] = true
					s.r.Warnf(g.first.at,
						"this route's access rules do not apply to %s: the route on %s names that "+
							"host, so it takes precedence, and it has the same backend; add the host to this route's hosts",
						host, s.r.LineOf(open.first.at))
				}
			}
		}
	}
}

// bypassedHost returns a host for which open serves requests of g without one of g's access rules,
// or "". An explicit "off" shows that this is intended.
func (s *routeSet) bypassedHost(g, open *routeGroup) string {
	lacks := g.auth.Value != nil && !open.auth.IsSet() || g.ip.Value != nil && !open.ip.IsSet()
	path := model.PathStem(&resourcev1.Route{Path: g.first.path.Value, Match: g.first.pathMatch()})
	root := open.first.path.Or("/")
	if !lacks || g.priority() > open.priority() || !open.matches(path) ||
		open.first.match.Value == "exact" && g.first.match.Value != "exact" {
		return ""
	}

	// A longer path of the same host may protect these requests.
	shielded := func(at site) bool {
		own := s.claimant(g.place(at))
		for p := path; own == nil && p != root && syntax.IsBelow(p, root) && p != "/"; p = model.ParentPath(p) {
			own = s.claimant(open.placeFor(resourcev1.PathMatch_PATH_MATCH_PREFIX, p, at))
		}
		return own != nil && own != open
	}
	for _, at := range open.first.sites() {
		sameListener := at.listener == "" && len(g.first.listeners.Value) == 0 ||
			slices.Contains(g.first.listeners.Value, at.listener)
		outranked := model.CoversHosts(g.first.hosts.Value, []string{at.host}) &&
			!slices.Contains(g.first.hosts.Value, at.host)
		if sameListener && outranked && !shielded(at) {
			return at.host
		}
	}
	return ""
}

// warnForgedClients warns about rules on the client's address that trusted proxies defeat.
func (s *routeSet) warnForgedClients(main *resourcev1.Listener) {
	trustedProxies := main.GetTrustedProxies()
	header := cmp.Or(main.GetClientIpHeader(), "X-Forwarded-For")
	trusted, err := ipset.Of(trustedProxies)
	if trusted == nil || err != nil || header == model.NoClientIPHeader {
		return
	}
	everyone := slices.IndexFunc(trustedProxies, func(network string) bool {
		return netip.MustParsePrefix(network).Bits() == 0
	})

	for _, g := range s.groups {
		clients := g.first.clients
		switch {
		case everyone >= 0 && (clients.IsSet() || g.ip.Value != nil):
			s.r.Warnf(cmp.Or(clients.At, g.ip.At), "any client can choose its address with %s, "+
				"because trusted_proxies has %s: list only your proxies there", header,
				trustedProxies[everyone])
			return // one change fixes all routes
		case clients.IsSet() && clients.Value.set.Overlaps(trusted):
			s.r.Warnf(clients.At, "includes an address of trusted_proxies, so every request that this proxy "+
				"sends without %s matches: leave the proxies out", header)
		}
	}
}

// warnBypassedCertificates warns about entries of client_auth that protect less than they seem to.
func (r sslDecoder) warnBypassedCertificates(list clientAuthList, out *model.Resources) {
	if len(list.entries) == 0 || r.ErrorCount() > 0 {
		return
	}
	routes := map[string][]string{} // names by host; "" for routes without hosts
	names := slices.Sorted(maps.Keys(out.Routes))
	for _, name := range names {
		for _, host := range model.HostsOf(out.Routes[name]) {
			routes[host] = append(routes[host], name)
		}
	}
	named := map[string]bool{} // the hosts of all entries; "" if one requires certificates everywhere
	for _, c := range list.entries {
		for _, host := range c.hosts.Value {
			named[host] = true
		}
		named[""] = named[""] || len(c.hosts.Value) == 0 && !c.listeners.IsSet() && c.mode.Value == "require"
	}

	for _, c := range list.entries {
		switch {
		case c.mode.Or("off") == "off":
		case len(c.hosts.Value) > 0:
			r.warnUnprotectedHosts(c, routes, named, out)
		case c.mode.Value == "require":
			r.warnPlainListener(c, names, out)
		}
	}
}

// warnUnprotectedHosts warns about an entry's hosts that match no route, or only some hosts of one.
func (r sslDecoder) warnUnprotectedHosts(
	c clientAuth, routes map[string][]string, named map[string]bool, out *model.Resources,
) {
	uncovered := func(host string) bool {
		return !slices.ContainsFunc(slices.Collect(model.HostsAround(host)), func(p string) bool {
			return named[p]
		})
	}
	for _, host := range c.hosts.Value {
		var serving []string
		for pattern := range model.HostPatterns(host) {
			if serving == nil {
				serving = slices.Clone(routes[pattern])
			}
		}
		if domain, wildcard := strings.CutPrefix(host, "*"); wildcard {
			for inner, names := range routes {
				if strings.HasSuffix(inner, domain) {
					serving = append(serving, names...)
				}
			}
			slices.Sort(serving)
		}

		switch {
		case serving == nil && routes[""] == nil:
			r.Warnf(c.hosts.At, "%s matches no route of this config, so it protects nothing: check the spelling", host)
		case c.mode.Value != "require":
		case serving == nil && uncovered(""):
			r.Warnf(c.hosts.At, "no route names %s, and route %s also serves any other host without a certificate: "+
				"check the spelling, or give the route the same hosts", host, quote(routes[""][0]))
		}
		for _, name := range serving {
			hosts := model.HostsOf(out.Routes[name])
			if i := slices.IndexFunc(hosts, uncovered); i >= 0 && c.mode.Value == "require" {
				r.Warnf(c.hosts.At, "route %s is also served as %s, without a certificate: "+
					"add that host here, or to an entry with mode: off", quote(name), hosts[i])
				return
			}
		}
	}
}

// warnPlainListener warns if a listener without TLS serves a route of an entry without hosts.
func (r sslDecoder) warnPlainListener(c clientAuth, routes []string, out *model.Resources) {
	listeners := out.Listeners()
	for _, name := range routes {
		protected, plain := false, ""
		for _, l := range slices.Sorted(maps.Keys(listeners)) {
			switch route := out.Routes[name]; {
			case route.GetTcp() != nil || !model.Serves(l, listeners[l], route):
			case !model.HasTLS(listeners[l]):
				plain = l
			case !c.listeners.IsSet() || slices.Contains(c.listeners.Value, l):
				protected = true
			}
		}
		if protected && plain != "" {
			r.Warnf(c.mode.At, "the plain HTTP listener %s serves route %s without a certificate: "+
				"limit the route's listeners to those with TLS", model.ListenerDisplayName(plain), quote(name))
			return
		}
	}
}
