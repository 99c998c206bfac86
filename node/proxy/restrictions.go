package proxy

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/cors"
	"github.com/pyserve/pyserve/node/route"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// access holds the filters that restrict access to a route.
type access []keyed[filter.Restriction]

// check returns an error unless a has a filter for exactly the access options that r sets. A missing filter would
// leave the route unprotected, and teams would not inherit an unmarked option.
func (a access) check(r *resourcev1.Route) error {
	for i := range model.AccessOptions {
		if o := &model.AccessOptions[i]; o.IsSet(r) && a.find(o.Name) == nil {
			return fmt.Errorf("%s: the option has the mark restricts_access, but no filter.Restriction", o.Name)
		}
	}
	for _, f := range a {
		if model.AccessIndex(f.key) < 0 {
			return fmt.Errorf("%s: the option has a filter.Restriction, but not the mark restricts_access", f.key)
		}
	}
	return nil
}

// find returns the filter for a config key, or nil.
func (a access) find(key string) filter.Restriction {
	for _, f := range a {
		if f.key == key {
			return f.filter
		}
	}
	return nil
}

// has reports whether a has a filter that equals f.
func (a access) has(f keyed[filter.Restriction]) bool {
	own := a.find(f.key)
	return own != nil && own.Equal(f.filter)
}

// includes reports whether a has all of b's filters.
func (a access) includes(b access) bool {
	return !slices.ContainsFunc(b, func(f keyed[filter.Restriction]) bool { return !a.has(f) })
}

// equal reports whether a and b admit the same clients.
func (a access) equal(b access) bool { return len(a) == len(b) && a.includes(b) }

// authenticates reports whether a filter checks credentials.
func (a access) authenticates() bool {
	return slices.ContainsFunc(a, func(f keyed[filter.Restriction]) bool { return f.filter.Authenticates() })
}

// Restrictions summarizes the access control of all routes. The zero value means that every route is public.
type Restrictions struct {
	restricted bool
	parameters []string // query parameters that may contain an API key of the cluster's routes
	teamKeys   teamKeys
	identities identities

	logins       loginRoutes
	loginVersion uint64
}

// Add adds a route's restrictions.
func (s *Restrictions) Add(r *Route) {
	if !r.Restricts() {
		return
	}
	s.restricted = true
	if r.identifier != nil {
		s.identities.add(r)
	}
	if r.login != nil {
		s.logins.add(r)
		s.loginVersion = rand.Uint64()
	}
	for _, f := range r.filters.access {
		keys, ok := f.filter.(filter.QueryKeyChecker)
		if !ok || keys.QueryKey() == "" || slices.Contains(s.parameters, keys.QueryKey()) {
			continue
		}
		if team := model.TeamOf(r.name); team != "" {
			s.teamKeys.add(team, keys)
		} else {
			s.parameters = append(s.parameters, keys.QueryKey())
		}
	}
}

// Restricts reports whether the route rejects some clients.
func (r *Route) Restricts() bool { return len(r.filters.access) > 0 || r.refuses() }

// refuses reports whether the route protects its paths by responding to all requests with an error.
func (r *Route) refuses() bool {
	return r.fixedStatus == http.StatusUnauthorized || r.fixedStatus == http.StatusForbidden ||
		r.fixedStatus == http.StatusNotFound
}

// loggable redacts API keys and authorization codes from a request target or URL. It redacts the key parameters of all routes, because
// browsers send them in Referer, a path may be misspelled, and a redirected or rejected request has no route.
func (rec *recorder) loggable(target []byte) []byte {
	table := rec.req.table
	if table == nil { // the request was rejected before routing
		var unpin func()
		table, unpin = rec.client.tables.Pin()
		defer unpin()
	}
	if table == nil {
		return target
	}
	for _, name := range table.Restrictions.parameters {
		target = route.HideParameter(target, name)
	}
	if keys := table.Restrictions.teamKeys; keys != nil {
		target = keys.redact(target, model.TeamOf(rec.req.routeName()))
	}
	return table.Restrictions.logins.redact(target)
}

// checkAmbiguity rejects a path that the backend may interpret as belonging to a route with different
// restrictions. Otherwise //admin or /a%2F..%2Fadmin would reach the protected /admin through a public route.
func (x *Exchange) checkAmbiguity(host, path []byte) *Failure {
	other, err := x.table.conflictingRoute(x.route, host, path, &x.routed, cors.Announced(&x.Request))
	switch {
	case err != nil:
		return refused(http.StatusRequestHeaderFieldsTooLarge, "The request is too long to be compared with the routes.", err)
	case other == nil:
		return nil
	}
	name := other.name
	if team, owner := model.TeamOf(x.route.name), model.TeamOf(name); team != "" && owner != "" && owner != team {
		name = "of another team" // the route's team can read the error
	}
	f := refused(http.StatusBadRequest, "The path of the request is ambiguous.",
		fmt.Errorf("%w %s, which has different restrictions", errAmbiguous, name))
	f.setting = "auth and ip, which differ between the two routes"
	return f
}

// conflictingRoute returns a route with different restrictions that matches another interpretation of the path,
// or nil. method is the Access-Control-Request-Method of a CORS preflight.
func (t *Table) conflictingRoute(found *Route, host, path []byte, r route.Request, method []byte) (*Route, error) {
	readings := make([][]byte, 0, 4)
	if isAmbiguous(path) {
		readings = append(readings, withoutParameters(path), lenientPath(path, false), lenientPath(path, true))
	}
	if found.files != nil {
		readings = append(readings, filePath(path))
		for _, reading := range readings {
			readings = append(readings, found.files.Aliases(reading)...)
		}
		readings = append(readings, found.files.Aliases(path)...)
	}
	for _, reading := range readings {
		if reading == nil {
			continue
		}
		other, ok, err := t.find(host, reading, r, method)
		if err != nil {
			return nil, err
		}
		if ok && other != found && other.Restricts() &&
			(other.refuses() != found.refuses() || !other.filters.access.equal(found.filters.access)) {
			return other, nil
		}
	}
	return nil, nil
}

var errAmbiguous = errors.New("a backend could interpret the path as matching route")

// isAmbiguous reports whether backends may interpret a path differently from the proxy, because it contains an
// empty segment, a semicolon or an encoded separator.
func isAmbiguous(path []byte) bool {
	return bytes.Contains(path, []byte("//")) || bytes.Contains(path, []byte("%2F")) || bytes.Contains(path, []byte("%5C")) ||
		bytes.Contains(path, []byte("%3B")) || bytes.IndexByte(path, ';') >= 0
}

// lenientPath returns a path as the most lenient backends interpret it: %2F and %5C are slashes, empty segments
// and parameters such as ";v=1" or "%3Bv=1" are removed, and dot segments are resolved. Most backends remove
// empty segments first, so /a//../b becomes /b. With countsEmpty they are removed last, as in RFC 3986
// section 5.2.4, which yields /a/b.
func lenientPath(path []byte, countsEmpty bool) []byte {
	path = bytes.ReplaceAll(bytes.ReplaceAll(path, []byte("%2F"), rootPath), []byte("%5C"), rootPath)
	path = bytes.ReplaceAll(path, []byte("%3B"), []byte(";"))
	out := make([]byte, 0, len(path)+1)
	for segment := range bytes.SplitSeq(path[1:], rootPath) {
		segment, _, _ = bytes.Cut(segment, []byte(";"))
		switch name := string(segment); {
		case name == ".", name == "" && !countsEmpty:
		case name == "..":
			out = out[:max(0, bytes.LastIndexByte(out, '/'))]
		default:
			out = append(append(out, '/'), segment...)
		}
	}
	if len(out) == 0 || path[len(path)-1] == '/' {
		out = append(out, '/')
	}
	return slices.CompactFunc(out, func(a, b byte) bool { return a == '/' && b == '/' })
}

// teamKeys lists the teams' policies that accept an API key in the query, by parameter name.
type teamKeys map[string][]teamKey

type teamKey struct {
	team   string
	policy filter.QueryKeyChecker
}

func (k *teamKeys) add(team string, policy filter.QueryKeyChecker) {
	if *k == nil {
		*k = teamKeys{}
	}
	(*k)[policy.QueryKey()] = append((*k)[policy.QueryKey()], teamKey{team, policy})
}

// redact hides the keys in a target or URL that is logged for a route of the given team. Another team's parameter is
// hidden only if it holds a valid key, so that a team cannot erase parameters from other owners' logs.
func (k teamKeys) redact(target []byte, team string) []byte {
	_, query, _ := bytes.Cut(target, []byte("?"))
	var hidden []string
	for name, pair := range route.Parameters(query) {
		keys := k[string(name)]
		if keys == nil || slices.Contains(hidden, string(name)) {
			continue
		}
		value, _ := route.Parameter(pair, string(name))
		if slices.ContainsFunc(keys, func(key teamKey) bool { return key.team == team || key.policy.IsKey(value) }) {
			target, hidden = route.HideParameter(target, string(name)), append(hidden, string(name))
		}
	}
	return target
}
