package proxy

import (
	"bytes"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/route"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// hostKeys returns the keys of a route in an index by host: its names, its wildcards' suffixes such as
// ".example.com", or "" if it serves all hosts.
func (r *Route) hostKeys() (keys []string) {
	for host := range strings.SplitSeq(r.hosts, ",") {
		keys = append(keys, strings.TrimPrefix(string(route.CanonicalHost(nil, []byte(host))), "*"))
	}
	return keys
}

// widerKey returns the next key that matches a canonical host; see [Route.hostKeys].
func widerKey(key []byte) (_ []byte, ok bool) {
	if len(key) == 0 {
		return nil, false
	}
	if dot := bytes.IndexByte(key[1:], '.'); dot >= 0 {
		return key[1+dot:], true
	}
	return nil, true
}

// loginRoutes indexes the routes that have a [filter.LoginFilter] by host key.
type loginRoutes map[string][]*Route

func (l *loginRoutes) add(r *Route) {
	if *l == nil {
		*l = loginRoutes{}
	}
	for _, key := range r.hostKeys() {
		(*l)[key] = append((*l)[key], r)
	}
}

// of returns the routes for a canonical host, most specific first. The caller must not modify them.
func (l loginRoutes) of(host []byte) (routes []*Route) {
	for key, ok := host, true; ok; key, ok = widerKey(key) {
		if found := l[string(key)]; routes == nil {
			routes = found
		} else if found != nil {
			routes = slices.Concat(routes, found)
		}
	}
	return routes
}

// takeLogin moves the request's login cookies to the filter context if the host has a login. For a reserved path, it
// returns the route that must respond. Other hosts keep both, because their backend may be another PyServe.
func (x *Exchange) takeLogin(host, path []byte) *Route {
	if x.table.Restrictions.logins == nil {
		return nil
	}
	reserved := filter.IsLoginPath(path)
	if !reserved && !x.Request.Has(http1.Cookie) {
		return nil
	}
	routes := x.table.Restrictions.logins.of(host)
	if routes == nil {
		return nil
	}
	x.ctx.LoginCookies = x.Request.TakeCookies(x.ctx.LoginCookies, filter.IsLoginCookie)
	if !reserved {
		return nil
	}
	x.leaveLoop()
	x.ctx.Target.Host, x.ctx.Target.Matched, x.ctx.Target.Routed = host, path, path
	if i := slices.IndexFunc(routes, func(r *Route) bool { return r.login.Started(&x.ctx) }); i >= 0 {
		return routes[i]
	}
	if r := x.returnRoute(host); r != nil && r.login != nil {
		return r
	}
	return slices.MinFunc(routes, func(a, b *Route) int { return len(a.filters.access) - len(b.filters.access) })
}

// returnRoute returns the route of the path in the parameter "return", or nil.
func (x *Exchange) returnRoute(host []byte) *Route {
	query, _ := x.Request.Query()
	target, _ := route.Parameter(query, "return")
	target, _, _ = bytes.Cut(target, []byte("?"))
	path, err := route.NormalizePath(nil, target)
	if err != nil || len(target) == 0 {
		return nil
	}
	found, _, _ := x.table.find(host, path, &x.routed, nil)
	return found
}

// LoginVersion implements [filter.Engine].
func (x *Exchange) LoginVersion() uint64 { return x.table.Restrictions.loginVersion }

// LoginFilters implements [filter.Engine].
func (x *Exchange) LoginFilters() (filters []filter.LoginFilter) {
	for _, r := range x.table.Restrictions.logins.of(x.ctx.Target.Host) {
		filters = append(filters, r.login)
	}
	return filters
}

// LeaveLoop implements [filter.Engine].
func (x *Exchange) LeaveLoop() { x.leaveLoop() }

// redact hides the authorization code and the state in a callback URL.
func (l loginRoutes) redact(target []byte) []byte {
	if l == nil || !bytes.Contains(target, []byte(filter.CallbackPath)) {
		return target
	}
	return route.HideParameter(route.HideParameter(target, "code"), "state")
}
