package proxy

import (
	"slices"

	"github.com/pyserve/pyserve/node/filter/cors"
	"github.com/pyserve/pyserve/node/proxy/route"
)

// find looks up the route of a request. method is the method that a preflight announces, or nil.
//
// A preflight belongs to the route of the request that it announces. It does not carry that request's header values, so
// among the routes that the request may reach, the first one that permits the request responds.
func (t *Table) find(host, path []byte, r route.Request, method []byte) (*Route, bool, error) {
	if method == nil {
		return t.Routes.Lookup(host, path, r)
	}
	actual := cors.Actual{Request: r, Method: method}
	found, ok, err := t.Routes.Lookup(host, path, actual)
	if err != nil {
		return nil, false, err
	}
	candidates := slices.DeleteFunc(t.Routes.Candidates(host, path, actual, actual.Unknown),
		func(c *Route) bool { return c.cors == nil })
	for _, c := range candidates {
		if c.cors.Permits(actual) {
			return c, true, nil
		}
	}
	if ok && found.cors != nil {
		return found, true, nil
	}
	if found, ok, err = t.Routes.Lookup(host, path, r); !ok && err == nil && len(candidates) > 0 {
		return candidates[0], true, nil
	}
	return found, ok, err
}

// compared returns the request that the route's conditions were compared with.
func (x *Exchange) compared() route.Request {
	if method := cors.Announced(&x.Request); method != nil && x.route != nil && x.route.cors != nil {
		return cors.Actual{Request: &x.Request, Method: method}
	}
	return &x.Request
}
