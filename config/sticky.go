package config

import (
	"slices"
	"time"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Browsers keep cookies for at most 400 days.
const (
	leastStickyTTL, mostStickyTTL = time.Second, 400 * 24 * time.Hour
	defaultStickyCookie           = "pyserve_backend"
)

var stickySection = section[resourcev1.Sticky]{
	form: "a mapping such as {cookie: pyserve_backend, ttl: 1h}",
	keys: []key[resourcev1.Sticky]{
		{name: "cookie", form: "name of a cookie", initial: defaultStickyCookie, about: "the name of the cookie, which the first response to a client sets",
			read: func(r *reader, v value, s *resourcev1.Sticky) {
				if name, ok := r.token(v, "a name such as "+defaultStickyCookie); ok {
					s.Cookie = name
				}
			}},
		{name: "ttl", form: "time, 1s to 9600h", about: "how long the client keeps the cookie after the response that sets it; without `ttl`, until the browser is closed",
			read: func(r *reader, v value, s *resourcev1.Sticky) {
				r.durationInto(v, leastStickyTTL, mostStickyTTL, &s.Ttl)
			}},
		{name: "same_site", form: "lax, strict or none", initial: "lax", about: "which requests from other sites have the cookie: lax: only links; strict: none; none: all, including those of frames, over HTTPS",
			read: func(r *reader, v value, s *resourcev1.Sticky) { r.sameSite(v, &s.SameSite) }},
	},
}

func (r *reader) sticky(v value) (*resourcev1.Sticky, bool) {
	before := r.errorCount()
	s := &resourcev1.Sticky{Cookie: defaultStickyCookie}
	return s, stickySection.read(r, v, s) && r.errorCount() == before
}

// sameSite reads a SameSite attribute. It leaves into unset for lax, the default, as in resources of earlier versions.
func (r *reader) sameSite(v value, into *resourcev1.SameSite) {
	word, ok := r.choice(v, []string{"lax", "strict", "none"})
	switch {
	case !ok:
	case word == "strict":
		*into = resourcev1.SameSite_SAME_SITE_STRICT
	case word == "none":
		*into = resourcev1.SameSite_SAME_SITE_NONE
	}
}

// cookieScope is the name of a cookie and the host for which clients keep it. The host is empty for routes without
// hosts.
type cookieScope struct{ cookie, host string }

// sharedCookies warns of sticky routes with the same cookie and different backends. A client of both routes would get
// another backend and another cookie at each switch. Hosts are compared as written, so some conflicts may be missed.
func (s *routeSet) sharedCookies() {
	first := make(map[cookieScope]*routeGroup)
	sets := make(map[*routeGroup][]string) // cached, because one route may be compared with many others
	addresses := func(g *routeGroup) []string {
		if sets[g] == nil {
			sets[g] = g.addresses()
		}
		return sets[g]
	}
	warned := false // about the cookie in server.defaults
	for _, g := range s.groups {
		if g.sticky.value == nil || g.directResponse().isSet() {
			continue
		}
		cookie := g.sticky.value.GetCookie()
		other := g.sharesCookie(first, cookie)
		switch {
		case other == nil || slices.Equal(addresses(g), addresses(other)):
		case !g.sticky.at.isDefault():
			s.r.warnf(g.sticky.at, "the route on %s has the cookie %s too, but other backends, so a client of both routes would lose its backend at each switch: write another cookie in one of them",
				s.r.lineOf(other.first.at), quote(cookie))
		case !warned:
			warned = true
			s.r.warnf(g.sticky.at, "the routes on %s and %s have the same cookie, but different backends, so a client of both routes would lose its backend at each switch: write sticky with another cookie in one of them",
				s.r.lineOf(other.first.at), s.r.lineOf(g.first.at))
		}
	}
}

// anyHost is the key of the first route with a cookie, regardless of its hosts. It is not a valid host name.
const anyHost = "/"

// sharesCookie returns an earlier route with the same cookie and a common host, or nil. first has the first route of
// each scope, and g is added to it.
func (g *routeGroup) sharesCookie(first map[cookieScope]*routeGroup, cookie string) (other *routeGroup) {
	hosts := g.first.claimedHosts()
	sharing := append([]string{""}, hosts...)
	if hosts[0] == "" {
		sharing = []string{anyHost}
	}
	for _, host := range sharing {
		if other == nil {
			other = first[cookieScope{cookie, host}]
		}
	}
	for _, host := range append([]string{anyHost}, hosts...) {
		if at := (cookieScope{cookie, host}); first[at] == nil {
			first[at] = g
		}
	}
	return other
}

// addresses returns the sorted addresses of the route's backends, without duplicates.
func (g *routeGroup) addresses() []string {
	all := make([]string, 0, len(g.backends))
	for i := range g.backends {
		all = append(all, model.BackendAddress(g.backends[i].resource()))
	}
	slices.Sort(all)
	return slices.Compact(all)
}
