package proxy

import (
	"bytes"
	"net/http"
	"strings"

	"github.com/pyserve/pyserve/node/proxy/route"
)

// findByPath looks up the route of a request, as find does. The parameters of path segments do not count, so that /app;jsessionid=1 belongs to /app. Java
// applications send such URLs to clients without cookies. matched is the path that was compared with the routes.
//
// A backend that does not know parameters reads the path as it was sent. So the route of that reading remains if it has a restriction that the other route
// does not have, or if its own path has a semicolon.
func (t *Table) findByPath(host, path []byte, r route.Request, method []byte) (found *Route, matched []byte, ok bool, err error) {
	found, ok, err = t.find(host, path, r, method)
	bare := withoutParameters(path)
	if err != nil || bare == nil {
		return found, path, ok, err
	}
	other, exists, err := t.find(host, bare, r, method)
	if err != nil || !exists || other == found || ok && (strings.Contains(found.path, ";") || !other.restrictsLike(found)) {
		return found, path, ok, err
	}
	return other, bare, true, nil
}

// restrictsLike reports whether the route has all restrictions of another one. A route that responds with 404 is like no route.
func (r *Route) restrictsLike(other *Route) bool {
	if other.refuses() {
		return r.refuses() || other.fixedStatus == http.StatusNotFound
	}
	needed := r.access
	if other.access.Auth == nil {
		needed.Auth = nil
	}
	if other.access.Addresses == nil {
		needed.Addresses = nil
	}
	return needed.equal(&other.access)
}

// withoutParameters returns a path without the parameters of its segments (RFC 3986 section 3.3). It returns nil if there are none, and for a path such as
// /a/..;/b, which servers resolve in different ways.
func withoutParameters(path []byte) []byte {
	if bytes.IndexByte(path, ';') < 0 {
		return nil
	}
	out := make([]byte, 0, len(path))
	for segment := range bytes.SplitSeq(path[1:], rootPath) {
		name, _, found := bytes.Cut(segment, []byte(";"))
		if found && (string(name) == "." || string(name) == "..") {
			return nil
		}
		out = append(append(out, '/'), name...)
	}
	return out
}

// movedParameters returns a path that begins with prefix, which a route removes, for one that does so only without parameters. Parameters at the end of the
// path are kept for the backend: /app;jsessionid=1 becomes /app/;jsessionid=1. Those of the prefix's other segments are removed with it.
func movedParameters(path []byte, prefix string) []byte {
	if bytes.HasPrefix(path, []byte(prefix)) && (len(path) == len(prefix) || path[len(prefix)] == '/') {
		return path
	}
	rest := path
	for range strings.Count(prefix, "/") {
		slash := bytes.IndexByte(rest[1:], '/')
		if slash < 0 {
			if start := bytes.IndexByte(rest, ';'); start >= 0 {
				return append([]byte(prefix+"/"), rest[start:]...)
			}
			return []byte(prefix)
		}
		rest = rest[1+slash:]
	}
	return append([]byte(prefix), rest...)
}
