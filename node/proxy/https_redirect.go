package proxy

import (
	"net/http"
	"strconv"

	"github.com/pyserve/pyserve/node/wire/http1"
)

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
	r := x.ctx.Respond(http.StatusPermanentRedirect, nil)
	out := append(append(r.Header.Buf, "Location: https://"...), http1.WithoutPort(x.Request.Authority())...)
	if port := x.table.HTTPS.Port; port != 443 {
		out = strconv.AppendInt(append(out, ':'), int64(port), 10)
	}
	if path := x.Request.Path(); len(path) > 0 {
		out = append(out, path...)
	} else {
		out = append(out, '/')
	}
	if query, ok := x.Request.Query(); ok {
		out = append(append(out, '?'), query...)
	}
	r.Header.Buf = append(out, "\r\n"...)
	return x.respond(r)
}
