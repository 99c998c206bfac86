package proxy

import (
	"net/http"
	"strconv"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// HTTPSRedirect is what a plain listener beside one with TLS does: it redirects requests to the same URL under https.
type HTTPSRedirect struct {
	// Port is that of the URL.
	Port int
	// Covers reports whether a certificate is for a host, which has the form of [route.CanonicalHost]. It is called concurrently.
	Covers func(host []byte) bool
}

// redirectsToHTTPS reports whether the request is redirected although a route matches it. A request that came to a trusted proxy by https is
// served, because a redirect would lead to that proxy again. found is the route, or nil. One that names the listener is served as well.
func (x *Exchange) redirectsToHTTPS(found *Route) bool {
	return x.table.redirectsToHTTPS(found) && !x.cameEncrypted()
}

func (t *Table) redirectsToHTTPS(found *Route) bool {
	return t.HTTPS != nil && (found == nil || found.listeners == nil)
}

// cameEncrypted reports whether a trusted proxy received the request by https.
func (req *request) cameEncrypted() bool {
	return req.client.Trusted && req.client.HTTPS()
}

// isOurs reports whether a route or a certificate is for the host.
func (t *Table) isOurs(host []byte) bool { return t.Routes.HasHost(host) || t.HTTPS.Covers(host) }

// redirectToHTTPS responds with the redirect. Other hosts than those of routes and certificates get 404, so that the proxy sends no client to
// servers that are not its own.
func (x *Exchange) redirectToHTTPS(host []byte) *Failure {
	if !x.table.isOurs(host) {
		return refused(http.StatusNotFound, "No route or certificate is for this host.", nil)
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
