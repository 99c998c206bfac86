package proxy

import (
	"github.com/pyserve/pyserve/node/filter/publicurl"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// appendResponseHeader copies the end-to-end headers of the backend's response.
func (x *Exchange) appendResponseHeader(out []byte) []byte {
	a := &x.Response
	list := a.List()
	sized := a.Status < 200 || a.Status == 204 // these have no Content-Length (RFC 9110 section 8.6)
	for i := range list {
		switch id := list[i].ID; {
		case id == http1.Upgrade && a.Status == 426:
			// A 426 must have Upgrade (RFC 9110 section 15.5.22).
		case list[i].Hop:
			continue
		case id == http1.ContentLength:
			if sized {
				continue
			}
			sized = true
			if value := a.Value(i); value[0] == '0' { // leading zeros are valid, but some clients read them as octal
				out = http1.AppendContentLength(out, a.ContentLength)
				continue
			}
		case id == http1.Location, id == http1.ContentLocation:
			if !x.route.keepURLs {
				out = x.appendReference(out, i)
				continue
			}
		case id == http1.SetCookie:
			if len(x.ctx.Target.Prefix)+len(x.ctx.Target.Mount) > 0 && !x.route.keepURLs {
				out = append(append(out, a.Name(i)...), ": "...)
				urls := x.publicURLs(x.attempt.conn.Backend())
				urls.OtherRoute = x.isOtherRoute
				out = append(urls.AppendPublicCookie(out, a.Value(i)), "\r\n"...)
				continue
			}
		case id == http1.Other && http1.EqualFold(a.Name(i), "alt-svc"):
			continue // it names ports of the backend (RFC 7838)
		}
		out = a.AppendLine(out, i)
	}
	return out
}

// appendReference appends a Location or Content-Location for the client.
func (x *Exchange) appendReference(out []byte, i int) []byte {
	a := &x.Response
	out = append(out, a.Name(i)...)
	out = append(out, ": "...)
	out = x.publicURLs(x.attempt.conn.Backend()).AppendPublic(out, a.Value(i))
	return append(out, "\r\n"...)
}

// isOtherRoute reports whether a path of the request's host belongs to another route with a backend.
func (x *Exchange) isOtherRoute(path []byte) bool {
	return x.table.Routes.Claims(x.ctx.Target.Host, path, &x.Request, func(r *Route) bool { return r != x.route && r.fixedStatus == 0 })
}

// publicURLs translates between the URLs of b and those of the client.
func (x *Exchange) publicURLs(b *upstream.Backend) *publicurl.Mapping {
	m := &publicurl.Mapping{
		BackendAddress: []byte(b.Address()), BackendHost: x.appendHost(nil, b), BackendScheme: "http",
		PublicScheme: x.client.Scheme, PublicHost: x.client.Host, Prefix: string(x.ctx.Target.Prefix), BackendPrefix: string(x.ctx.Target.Mount),
	}
	if path := x.route.rules.Path; path.ChangesPath() {
		m.Forward = func(public []byte) ([]byte, bool) { return path.Forwarded(&x.ctx, public) }
	}
	if b.Spec().TLS != nil {
		m.BackendScheme = "https"
	}
	if x.client.Trusted && x.Request.Has(http1.XForwardedOther) {
		m.OuterPrefix = string(x.client.AppendPrefix(nil, &x.Request, x.ctx.Target.Prefix))
	}
	return m
}

// AppendInterimFields appends the header of a 1xx response.
func (x *Exchange) AppendInterimFields(out []byte) []byte { return x.appendResponseHeader(out) }
