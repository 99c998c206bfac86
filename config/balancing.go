package config

import (
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

var balancingPolicies = enumWords(resourcev1.BalancingPolicy(0).Descriptor())

// hashPolicies select a backend by hashing the request. They accept a hash section and ignore slow_start. A
// test keeps the list in sync with node/upstream/balance.
var hashPolicies = []resourcev1.BalancingPolicy{
	resourcev1.BalancingPolicy_BALANCING_POLICY_RING_HASH,
	resourcev1.BalancingPolicy_BALANCING_POLICY_MAGLEV,
}

// enumWords returns the config names of an enum's values, skipping the first (UNSPECIFIED).
func enumWords(e protoreflect.EnumDescriptor) []string {
	var words []string
	for i := 1; i < e.Values().Len(); i++ {
		words = append(words, model.FormatEnum(e, e.Values().Get(i).Number()))
	}
	return words
}

type balancingDecoder struct{ *syntax.Reader }

var balancingSection = section[balancingDecoder, resourcev1.LoadBalancing]{
	Form: "a mapping such as {policy: least_request}",
	Keys: []key[balancingDecoder, resourcev1.LoadBalancing]{
		{Name: "policy", Form: visible.OneOf(balancingPolicies), Default: "round_robin",
			Doc: "the load balancing algorithm; all policies honor weights",
			Read: func(r balancingDecoder, v value, l *resourcev1.LoadBalancing) {
				if word, ok := r.Choice(v, balancingPolicies); ok {
					l.Policy = resourcev1.BalancingPolicy(resourcev1.BalancingPolicy_value["BALANCING_POLICY_"+strings.ToUpper(word)])
				}
			}},
		{Name: "hash", Form: "section",
			Doc:  "the request attribute hashed by " + hashPolicyNames() + "; the default is the client address",
			Read: func(r balancingDecoder, v value, l *resourcev1.LoadBalancing) { r.hash(v, l) }},
		{Name: "panic_percent", Form: "number, 0 to 100", Default: "1",
			Doc: "the panic threshold: below this percentage of healthy backends, all backends are used; with 1, " +
				"only if none is healthy; with 0, unhealthy backends are never used",
			Read: func(r balancingDecoder, v value, l *resourcev1.LoadBalancing) {
				l.PanicPercent = new(uint32)
				r.CountInto(v, 100, l.PanicPercent)
			}},
	},
}

var hashSection = section[balancingDecoder, resourcev1.LoadBalancing]{
	Form: "a mapping such as {on: header, name: X-User}",
	Keys: []key[balancingDecoder, resourcev1.LoadBalancing]{
		{Name: "on", Form: "client_ip, header, cookie or path", Default: "client_ip",
			Doc: "client_ip: the client address, as in X-Real-IP; header and cookie: " +
				"the value selected by `name`, or the client address if it is absent; path: the path without the query",
			Read: func(r balancingDecoder, v value, l *resourcev1.LoadBalancing) {
				if word, ok := r.Choice(v, []string{"client_ip", "header", "cookie", "path"}); ok {
					l.HashOn = resourcev1.HashOn(resourcev1.HashOn_value["HASH_ON_"+strings.ToUpper(word)])
				}
			}},
		{Name: "name", Form: "header or cookie name", Doc: "the header or cookie to hash",
			Read: func(r balancingDecoder, v value, l *resourcev1.LoadBalancing) {
				if name, ok := r.Token(v, "a name such as X-User"); ok {
					l.HashName = name
				}
			}},
	},
}

// decode reads a load_balancing section. It returns nil if all settings equal their defaults.
func (r balancingDecoder) decode(v value) (*resourcev1.LoadBalancing, bool) {
	l := &resourcev1.LoadBalancing{}
	if !balancingSection.ReadValid(r, v, l) {
		return nil, false
	}
	if model.PanicPercentOf(l) == model.DefaultPanicPercent {
		l.PanicPercent = nil
	}
	if slices.Contains(hashPolicies, l.Policy) {
		if l.HashOn == resourcev1.HashOn_HASH_ON_UNSPECIFIED {
			l.HashOn = resourcev1.HashOn_HASH_ON_CLIENT_IP
		}
		return l, true
	}
	if l.HashOn != resourcev1.HashOn_HASH_ON_UNSPECIFIED {
		r.Errorf(v, "hash applies only to the policies %s: use one of them, or remove hash", hashPolicyNames())
		return nil, false
	}
	if l.Policy == resourcev1.BalancingPolicy_BALANCING_POLICY_UNSPECIFIED {
		l.Policy = resourcev1.BalancingPolicy_BALANCING_POLICY_ROUND_ROBIN
	}
	if l.Policy == resourcev1.BalancingPolicy_BALANCING_POLICY_ROUND_ROBIN && l.PanicPercent == nil {
		return nil, true
	}
	return l, true
}

func (r balancingDecoder) hash(v value, l *resourcev1.LoadBalancing) {
	if !hashSection.ReadValid(r, v, l) {
		return
	}
	switch l.HashOn {
	case resourcev1.HashOn_HASH_ON_HEADER:
		l.HashName = strings.ToLower(l.HashName)
		if l.HashName == "" {
			r.Errorf(v, "hashing on a header requires a header name: use {on: header, name: X-User}")
		}
	case resourcev1.HashOn_HASH_ON_COOKIE:
		if l.HashName == "" {
			r.Errorf(v, "hashing on a cookie requires a cookie name: use {on: cookie, name: session}")
		}
	default:
		if l.HashName != "" {
			r.Errorf(v, "name applies only when hashing on a header or cookie: change the on setting, or remove name")
		}
		if l.HashOn == resourcev1.HashOn_HASH_ON_UNSPECIFIED {
			l.HashOn = resourcev1.HashOn_HASH_ON_CLIENT_IP
		}
	}
}

// Bounds of slow_start.
const minSlowStart, maxSlowStart = time.Second, time.Hour

// slowStart reads the slow start duration. It returns nil for 0, which disables slow start.
func (r balancingDecoder) slowStart(v value) (*durationpb.Duration, bool) {
	d, ok := r.Duration(v, 0, maxSlowStart)
	switch {
	case !ok:
		return nil, false
	case d == 0:
		return nil, true
	case d < minSlowStart:
		r.Errorf(v, "%s is too short to have an effect: use at least 1s, or 0s to disable slow start", visible.Duration(d))
		return nil, false
	}
	return durationpb.New(d), true
}

// hashPolicyNames formats hashPolicies for messages, as in "ring_hash and maglev".
func hashPolicyNames() string {
	var words []string
	for _, p := range hashPolicies {
		words = append(words, model.FormatEnum(p.Descriptor(), p.Number()))
	}
	return strings.Join(words, " and ")
}

// Browsers keep cookies for at most 400 days.
const (
	minStickyTTL, maxStickyTTL = time.Second, 400 * 24 * time.Hour
	defaultStickyCookie        = "pyserve_backend"
)

type stickyDecoder struct{ *syntax.Reader }

var stickySection = section[stickyDecoder, resourcev1.Sticky]{
	Form: "true, or a mapping such as {cookie: pyserve_backend, ttl: 1h}",
	Keys: []key[stickyDecoder, resourcev1.Sticky]{
		{Name: "cookie", Form: "cookie name", Default: defaultStickyCookie,
			Doc: "the name of the cookie, which is set on the first response to a client",
			Read: func(r stickyDecoder, v value, s *resourcev1.Sticky) {
				if name, ok := r.Token(v, "a name such as "+defaultStickyCookie); ok {
					s.Cookie = name
				}
			}},
		{Name: "path", Since: 5, Form: "path", Default: "/",
			Doc:  "the cookie's `Path`; routes with different backends can share a cookie name if their paths differ",
			Read: func(r stickyDecoder, v value, s *resourcev1.Sticky) { s.Path = r.path(v) }},
		{Name: "ttl", Form: "duration, 1s to 9600h",
			Doc: "the cookie's lifetime; the default is a session cookie",
			Read: func(r stickyDecoder, v value, s *resourcev1.Sticky) {
				r.DurationInto(v, minStickyTTL, maxStickyTTL, &s.Ttl)
			}},
		{Name: "same_site", Form: "lax, strict or none", Default: "lax",
			Doc: "the `SameSite` attribute; " +
				"cross-site, `strict` never sends the cookie, `lax` only on top-level navigations, " +
				"and `none` on all HTTPS requests, including from frames",
			Read: func(r stickyDecoder, v value, s *resourcev1.Sticky) { r.sameSite(v, &s.SameSite) }},
	},
}

func (r stickyDecoder) decode(v value) (*resourcev1.Sticky, bool) {
	before := r.ErrorCount()
	s := &resourcev1.Sticky{Cookie: defaultStickyCookie}
	if r.IsOn(v) {
		r.Uses(4, "`sticky: true`")
		return s, true
	}
	if !stickySection.Read(r, v, s) {
		return s, false
	}
	if s.Path != "" && strings.HasPrefix(strings.ToLower(s.Cookie), "__host-") { // RFC 6265bis section 4.1.3.2
		r.Errorf(v, "browsers reject a __Host- cookie whose path is not /: remove path, or use another name")
	}
	return s, r.ErrorCount() == before
}

// path reads a cookie's Path attribute. It returns "" for the default, "/".
func (r stickyDecoder) path(v value) string {
	const maxBytes = 1024 // browsers ignore longer attributes
	path, ok := r.Text(v, "a path such as /api")
	invalid := func(c rune) bool { return c <= ' ' || c > '~' || c == ';' }
	switch {
	case !ok || path == "/":
		return ""
	case !strings.HasPrefix(path, "/") || len(path) > maxBytes || strings.ContainsFunc(path, invalid):
		r.Errorf(v, "%s is not a cookie path: expected a path such as /api, without spaces or semicolons", quote(path))
	}
	return path
}

// sameSite reads a SameSite attribute. For the default, lax, it leaves *into unset so that the resource is
// identical to the one that earlier versions produced.
func (r stickyDecoder) sameSite(v value, into *resourcev1.SameSite) {
	word, ok := r.Choice(v, []string{"lax", "strict", "none"})
	switch {
	case !ok:
	case word == "strict":
		*into = resourcev1.SameSite_SAME_SITE_STRICT
	case word == "none":
		*into = resourcev1.SameSite_SAME_SITE_NONE
	}
}

// cookieScope is a cookie's name followed by its path, and the host it is scoped to. The host is empty for routes without hosts.
type cookieScope struct{ cookie, host string }

// sharedCookies warns about sticky routes that share a cookie but have different backends. A client
// alternating between them would be reassigned each time. Hosts are compared as written, so some conflicts
// may be missed.
func (s *routeSet) sharedCookies() {
	first := make(map[cookieScope]*routeGroup)
	sets := make(map[*routeGroup][]string) // cached, because one route may be compared with many others
	addresses := func(g *routeGroup) []string {
		if sets[g] == nil {
			sets[g] = g.addresses()
		}
		return sets[g]
	}
	warned := false // whether the cookie in server.defaults was reported
	for _, g := range s.groups {
		if g.sticky.Value == nil || g.directResponse().IsSet() {
			continue
		}
		cookie := g.sticky.Value.GetCookie()
		other := g.sharesCookie(first, cookie+g.sticky.Value.GetPath())
		switch {
		case other == nil || slices.Equal(addresses(g), addresses(other)):
		case !fromDefaults(g.sticky.At):
			s.r.Warnf(g.sticky.At, "the route on %s also uses the cookie %s but has different backends, "+
				"so clients that use both would lose affinity: use a different cookie in one of them",
				s.r.LineOf(other.first.at), quote(cookie))
		case !warned:
			warned = true
			s.r.Warnf(g.sticky.At, "the routes on %s and %s share a cookie but have different backends, "+
				"so clients that use both would lose affinity: set sticky with a different cookie in one of them",
				s.r.LineOf(other.first.at), s.r.LineOf(g.first.at))
		}
	}
}

// anyHost is a sentinel host under which the first route that uses a cookie is recorded, regardless of the
// route's hosts. It is not a valid host name.
const anyHost = "/"

// sharesCookie returns an earlier route with the same cookie and an overlapping host, or nil. It also records
// g in first, which holds the first route of each scope.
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
