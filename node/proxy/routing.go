package proxy

import (
	"bytes"
	"cmp"
	"errors"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/node/filter/cors"
	"github.com/pyserve/pyserve/node/filter/https"
	"github.com/pyserve/pyserve/node/route"
	"github.com/pyserve/pyserve/node/wire/grpcweb"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// findRoute identifies the client, validates the request and selects its route. It responds directly to requests
// addressed to the server itself, and to those that the listener redirects.
func (x *Exchange) findRoute() *Failure {
	r := &x.Request
	if x.table != nil && x.table.ClientAuth != nil {
		x.setCertificateHeaders()
	}
	x.readClient()
	if x.table == nil {
		return &Failure{Class: ClassOurs, Status: http.StatusServiceUnavailable, Message: "This node has no configuration."}
	}
	if x.table.Tracing != nil {
		x.record.beginTrace()
	}
	if f := x.checkRequestLine(); f != nil {
		return f
	}
	if isServerWide(r) {
		return x.respond(x.ctx.Respond(http.StatusOK, nil))
	}
	path, f := x.readPath()
	if f != nil {
		return f
	}
	if body := x.challenges.Response(path); body != nil && (r.Method == http1.GET || r.Method == http1.HEAD) {
		return x.respondToChallenge(body)
	}
	host := route.CanonicalHost(x.hostBuffer, r.Authority())
	if f := x.checkMisdirected(host); f != nil {
		return f
	}
	found := x.takeLogin(host, path)
	reserved := found != nil
	if !reserved {
		found, f = x.lookUp(host, path, cors.Announced(r))
	}
	if f == nil && x.table.ClientAuth != nil && !x.redirectsToHTTPS(found) &&
		!x.routeRedirectsToHTTPS(found) {
		f = x.checkClientAuth(host)
	}
	switch {
	case f != nil:
		return f
	case x.redirectsToHTTPS(found):
		return x.redirectToHTTPS(host)
	case found == nil:
		return refused(http.StatusNotFound, "No route matches this request.", nil)
	case reserved:
		x.route = found
		return nil
	}
	x.removeIdentities(host, found)
	x.setRoute(found)
	x.backend.selection.Begin(&found.Policy, r, path, x.client.RealIP)
	if x.table.Restrictions.restricted {
		if f := x.checkAmbiguity(host, path); f != nil {
			return f
		}
	}
	return checkMaxForwards(r)
}

// readClient identifies the request's client, taking trusted proxies into account. If there is no route table,
// no proxy is trusted.
func (req *request) readClient() {
	var trusted []netip.Prefix
	if req.table != nil {
		trusted = req.table.Trusted
		req.client.AddressHeader, req.client.ListenerPort = req.table.AddressHeader, req.table.Port
	}
	req.client.Offloaded = req.table != nil && req.table.TLSOffloaded
	req.client.Read(&req.Request, trusted)
}

// isServerWide reports whether r is OPTIONS * or its absolute form, which apply to the server as a whole (RFC 9110
// section 9.3.7, RFC 9112 section 3.2.4).
func isServerWide(r *http1.Request) bool {
	if r.Form == http1.AsteriskForm {
		return true
	}
	if r.Method != http1.OPTIONS || len(r.Path()) > 0 {
		return false
	}
	_, hasQuery := r.Query()
	return !hasQuery
}

var rootPath = []byte("/")

// readPath normalizes the request's path and stores it in the target.
func (req *request) readPath() ([]byte, *Failure) {
	raw := req.Request.Path()
	if len(raw) == 0 {
		raw = rootPath // RFC 3986 section 6.2.3
	}
	path, err := route.NormalizePath(req.pathBuffer, raw)
	if err != nil {
		return nil, refused(http.StatusBadRequest, "The path of the request is not valid.", err)
	}
	req.ctx.Target.Path = path
	return path, nil
}

// checkMisdirected rejects a request that is in a proxy loop, or whose host belongs to a TCP route or to another
// certificate entry.
func (x *Exchange) checkMisdirected(host []byte) *Failure {
	if x.table.Scoped != nil && !x.table.AnyServerName && x.handshake != nil &&
		x.table.Scoped.IsMisdirected(x.handshake.ServerName, host) {
		f := refused(http.StatusMisdirectedRequest, "This host needs a TLS connection of its own.", nil)
		f.setting = "ssl.certificates: the host and the TLS server name match different entries"
		return f
	}
	if x.Request.Has(http1.Via) && countHops(&x.Request) >= maxHops {
		return refused(http.StatusLoopDetected, "Proxy loop detected.", errors.New("loop"))
	}
	if x.table.Forwarded != nil && x.table.Forwarded(host) { // RFC 9110 section 15.5.20
		f := refused(http.StatusMisdirectedRequest, "This host needs a connection of its own.", nil)
		f.setting = "server.tcp: a route's sni matches this host"
		return f
	}
	return nil
}

// lookUp returns the route that matches the request, or nil. method is as in [Table.find].
func (x *Exchange) lookUp(host, path, method []byte) (*Route, *Failure) {
	if method != nil || len(path) > maxLoopPath { // several lookups, or a slow regex rewrite
		x.leaveLoop()
	}
	found, matched, _, err := x.table.findByPath(host, path, &x.routed, method)
	x.ctx.Target.Host, x.ctx.Target.Matched, x.lookedUp = host, matched, err == nil
	if err != nil {
		return nil, refused(http.StatusRequestHeaderFieldsTooLarge, "The request is too long to be compared with the routes.", err)
	}
	return found, nil
}

// setRoute stores the request's route, and derives the protocol and the prefix to strip.
func (req *request) setRoute(found *Route) {
	r, t := &req.Request, &req.ctx.Target
	req.route, t.Routed = found, t.Path
	if found.stripPath && len(t.Matched) < len(t.Path) {
		t.Routed = movedParameters(t.Path, found.prefix)
	}
	if found.grpcWeb {
		req.webCall = grpcweb.Of(r)
	}
	req.ctx.Call = req.isCall()
	if found.stripPath && !(req.ctx.Call && isBareMethod(t.Routed[len(found.prefix):])) {
		t.Stripped = len(found.prefix)
		t.Prefix = t.Routed[:t.Stripped]
		t.SentPrefix = t.Prefix
	}
	t.Upgrade = r.Upgrade && offersUpgrade(r)
}

// respondToChallenge responds to an ACME HTTP-01 challenge (RFC 8555 section 8.3).
func (x *Exchange) respondToChallenge(body []byte) *Failure {
	r := x.ctx.Respond(http.StatusOK, body)
	r.Header.AddContentType("application/octet-stream")
	return x.respond(r)
}

// checkMaxForwards validates Max-Forwards, which applies only to TRACE and OPTIONS (RFC 9110 section 7.6.2).
func checkMaxForwards(r *http1.Request) *Failure {
	if r.Method != http1.TRACE && r.Method != http1.OPTIONS || !r.Has(http1.MaxForwards) {
		return nil
	}
	n, err := strconv.ParseUint(string(r.Get(http1.MaxForwards)), 10, 31)
	switch {
	case err != nil:
		return refused(http.StatusBadRequest, "Max-Forwards is not a number.", err)
	case n == 0:
		return refused(http.StatusNotImplemented, "This proxy does not respond to TRACE or OPTIONS itself.", nil)
	}
	return nil
}

// checkRequestLine rejects an https URL on a cleartext connection, TRACE with a body, and CONNECT.
func (req *request) checkRequestLine() *Failure {
	r := &req.Request
	switch {
	case r.HTTPS && !req.client.HTTPS() && !req.client.Trusted: // RFC 9110 section 7.4
		return refused(http.StatusMisdirectedRequest, "An https URL cannot be requested over a connection without TLS.", nil)
	case r.Method == http1.TRACE && r.Framing != http1.None: // RFC 9110 section 9.3.8
		return refused(http.StatusBadRequest, "A TRACE request must not have a body.", nil)
	case r.Form == http1.AuthorityForm:
		return refused(http.StatusNotImplemented, "This server is not a forward proxy; CONNECT is not supported.", nil)
	}
	return nil
}

// find looks up a request's route. method is the Access-Control-Request-Method of a CORS preflight, or nil.
//
// A preflight is routed like the actual request. Since the preflight lacks the actual request's header values,
// it is handled by the first candidate route whose CORS policy permits that request.
func (t *Table) find(host, path []byte, r route.Request, method []byte) (*Route, bool, error) {
	if method == nil {
		return t.Routes.Lookup(host, path, r)
	}
	actual := cors.ActualRequest{Request: r, Method: method}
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

// compared returns the request against which the route's conditions were evaluated.
func (x *Exchange) compared() route.Request {
	if method := cors.Announced(&x.Request); method != nil && x.route != nil && x.route.cors != nil {
		return cors.ActualRequest{Request: &x.routed, Method: method}
	}
	return &x.routed
}

// findByPath is like find, but ignores path segment parameters, so that /app;jsessionid=1 matches /app. Java
// applications send such URLs to clients without cookies. matched is the path that matched.
//
// Other backends interpret the path literally, so the literal path's route wins if it has a restriction that
// the other route lacks, or if its path contains a semicolon.
func (t *Table) findByPath(host, path []byte, r route.Request, method []byte) (found *Route, matched []byte, ok bool,
	err error) {
	found, ok, err = t.find(host, path, r, method)
	bare := withoutParameters(path)
	if err != nil || bare == nil {
		return found, path, ok, err
	}
	other, exists, err := t.find(host, bare, r, method)
	if err != nil || !exists || other == found ||
		ok && (strings.Contains(found.path, ";") || !other.hasRestrictionsOf(found)) {
		return found, path, ok, err
	}
	return other, bare, true, nil
}

// hasRestrictionsOf reports whether r has all of other's access restrictions. If other responds with a fixed
// 404, it is treated as a nonexistent route, and the result is true.
func (r *Route) hasRestrictionsOf(other *Route) bool {
	if other.refuses() {
		return r.refuses() || other.fixedStatus == http.StatusNotFound
	}
	return r.filters.access.includes(other.filters.access)
}

// withoutParameters removes the segment parameters from a path (RFC 3986 section 3.3). It returns nil if the
// path has no parameters, or if a dot segment has parameters, as in /a/..;/b, because servers resolve such paths
// differently.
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

// movedParameters removes the parameters from the segments of path that form prefix, so that the prefix can be
// stripped. Parameters at the end of the path are kept for the backend: /app;jsessionid=1 becomes /app/;jsessionid=1.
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

// HTTPSRedirect makes a plain HTTP listener redirect requests to the equivalent https URL.
type HTTPSRedirect struct {
	// Port is the port of the https URL.
	Port int
	// Covers reports whether a certificate covers host, which is in [route.CanonicalHost] form. It must be safe
	// for concurrent use.
	Covers func(host []byte) bool
}

// redirectsToHTTPS reports whether the request is redirected. found is its route, or nil. Routes that
// explicitly list the listener are exempt, as are requests that reached a trusted proxy over HTTPS, which
// would otherwise loop.
func (x *Exchange) redirectsToHTTPS(found *Route) bool {
	return x.table.redirectsToHTTPS(found) && !x.forwardedHTTPS()
}

func (t *Table) redirectsToHTTPS(found *Route) bool {
	return t.HTTPS != nil && (found == nil || found.listeners == nil)
}

// forwardedHTTPS reports whether a trusted proxy received the request over HTTPS.
func (req *request) forwardedHTTPS() bool {
	return req.client.Trusted && req.client.HTTPS()
}

// servesHost reports whether a route or a certificate covers the host.
func (t *Table) servesHost(host []byte) bool { return t.Routes.HasHost(host) || t.HTTPS.Covers(host) }

// redirectToHTTPS sends the redirect. Unknown hosts get 404, so that the proxy is not an open redirector.
func (x *Exchange) redirectToHTTPS(host []byte) *Failure {
	if !x.table.servesHost(host) {
		return refused(http.StatusNotFound, "No route or certificate matches this host.", nil)
	}
	sent := http1.WithoutPort(x.Request.Authority())
	return x.respond(https.Redirect(&x.ctx, http.StatusPermanentRedirect, sent, x.table.HTTPS.Port))
}

// routeRedirectsToHTTPS reports whether the https option of found, which may be nil, redirects the request.
func (req *request) routeRedirectsToHTTPS(found *Route) bool {
	return found != nil && !req.client.HTTPS() && found.https.Redirects(cors.Announced(&req.Request) != nil)
}

// HTTPSPort implements [filter.Engine].
func (x *Exchange) HTTPSPort() int { return cmp.Or(x.table.HTTPSPort, 443) }
