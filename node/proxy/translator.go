package proxy

import (
	"bytes"
	"strconv"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/publicurl"
	"github.com/pyserve/pyserve/node/filter/rewrite"
	"github.com/pyserve/pyserve/node/route"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/forwarded"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// maxHops is the maximum number of times a request may pass through PyServe. A route that points back to its
// own listener would otherwise loop until the head is too large, using one connection per pass.
const maxHops = 16

// translator converts the request head for a backend, and the backend's response header for the client.
type translator struct {
	req    *request
	edited filter.Header // stored here to avoid an allocation when passed to a filter
}

// appendRequestHead appends the request head for b. version is the client's protocol version. It fails if the
// head is too large or cannot be expressed in HTTP/1.
func (tr *translator) appendRequestHead(out []byte, b *upstream.Backend, version string) ([]byte, error) {
	r := &tr.req.Request
	query, hasQuery := r.Query()
	if q := tr.req.ctx.Target.Query; q != nil {
		query, hasQuery = q, len(q) > 0
	}
	out, err := http1.AppendRequestLine(out, r.MethodName(), tr.forwardedPath(), query, hasQuery)
	if err != nil {
		return nil, err
	}
	out = append(tr.appendHost(append(out, "Host: "...), b), "\r\n"...)
	if out, err = tr.appendRequestHeader(out, b, version); err != nil {
		return nil, err
	}
	return http1.AppendHeadEnd(appendConnection(&tr.req.Request, tr.req.ctx.Target.Upgrade, out)), nil
}

// appendRequestHeader appends the end-to-end headers for b, except Host.
func (tr *translator) appendRequestHeader(out []byte, b *upstream.Backend, version string) ([]byte, error) {
	r, start := &tr.req.Request, len(out)
	out = tr.appendFields(out, b)
	out = tr.req.client.Append(out, r, tr.req.ctx.Target.SentPrefix)
	if tr.req.ctx.Trace != nil {
		out = append(tr.req.ctx.Trace.AppendParent(append(out, parentField+": "...)), "\r\n"...)
	}
	out = append(out, "Via: "...)
	out = append(out, version...)
	out = append(out, " "+forwarded.Pseudonym+"\r\n"...)
	tr.edited = filter.Header{Buf: out, Start: start}
	for _, f := range tr.req.route.filters.forward {
		if err := f.FilterForward(&tr.req.ctx, &tr.edited); err != nil {
			return nil, err
		}
	}
	if p := tr.req.part; p != nil && p.requestHeaders != nil {
		if err := p.requestHeaders.FilterForward(&tr.req.ctx, &tr.edited); err != nil {
			return nil, err
		}
	}
	return tr.edited.Buf, nil
}

// forwardedPath returns the path sent to backends.
func (tr *translator) forwardedPath() []byte {
	path := tr.req.ctx.Target.Routed[tr.req.ctx.Target.Stripped:]
	if tr.req.ctx.Target.Rewritten != nil {
		path = tr.req.ctx.Target.Rewritten
	}
	if len(path) == 0 {
		return rootPath
	}
	return path
}

// appendHost appends the Host header value to send to b.
func (tr *translator) appendHost(out []byte, b *upstream.Backend) []byte {
	switch host := tr.req.hostTemplate(); {
	case host != nil:
		return host.Append(out, rewrite.VariablesOf(&tr.req.ctx))
	case tr.req.route.preserveHost:
		return append(out, tr.req.Request.Authority()...)
	}
	return append(out, b.Authority()...)
}

// tlsIdentity returns the TLS server name for b. The name matches the forwarded Host header, because servers
// reject a mismatch with 421 (RFC 9110 section 15.5.20).
func (tr *translator) tlsIdentity(b *upstream.Backend) upstream.Identity {
	if !tr.req.route.preserveHost && tr.req.hostTemplate() == nil {
		return upstream.Identity{}
	}
	s := b.Spec()
	if s.TLS == nil || s.TLS.GetServerName() != "" {
		return upstream.Identity{}
	}
	host, accepted := tr.req.Request.Authority(), tr.req.route.hosts
	if t := tr.req.hostTemplate(); t != nil {
		host = t.Append(nil, rewrite.VariablesOf(&tr.req.ctx))
		if text, ok := t.Literal(); ok {
			accepted = text
		}
	}
	name := route.CanonicalHost(tr.req.hostBuffer, host)
	if len(name) == 0 || string(name) == s.Host {
		return upstream.Identity{}
	}
	return upstream.Identity{Name: name, Accepted: accepted}
}

// appendFields copies the end-to-end headers, except those that the proxy replaces.
func (tr *translator) appendFields(out []byte, b *upstream.Backend) []byte {
	r := &tr.req.Request
	list := r.List()
	noUnderscores := tr.req.route.rules.NoUnderscores || tr.req.part != nil && tr.req.part.noUnderscores
	for i := range list {
		if list[i].Hop || noUnderscores && bytes.IndexByte(r.Name(i), '_') >= 0 && !r.IsReserved(i) {
			continue
		}
		switch list[i].ID {
		case http1.Host, http1.ContentLength, http1.XForwardedFor, http1.XForwardedHost, http1.XForwardedProto,
			http1.XRealIP, http1.XRequestID:
			continue
		case http1.XForwardedPort:
			if !tr.req.client.Trusted {
				continue
			}
		case http1.XForwardedOther:
			if !tr.req.client.Trusted ||
				len(tr.req.ctx.Target.SentPrefix) > 0 && http1.EqualFold(r.Name(i), forwarded.PrefixField) {
				continue
			}
		case http1.Forwarded:
			if !tr.req.client.SentForwarded() {
				continue // servers would prefer it to the X-Forwarded headers
			}
		case http1.Other:
			if tr.req.ctx.Trace != nil && tr.replacesTrace(r.Name(i)) {
				continue
			}
			if r.Method == http1.OtherMethod && !tr.req.route.keepURLs && http1.EqualFold(r.Name(i), "destination") {
				out = append(append(out, r.Name(i)...), ": "...)
				out = append(tr.publicURLs(b).AppendBackend(out, r.Value(i)), "\r\n"...)
				continue
			}
			if left, ok := tr.appendTimeLeft(out, r.Name(i)); ok {
				out = left
				continue
			}
		case http1.Lookalike:
			// Drop the header, because CGI applications cannot distinguish X_Forwarded_For from the proxy's
			// X-Forwarded-For.
			continue
		case http1.MaxForwards:
			if r.Method == http1.TRACE || r.Method == http1.OPTIONS {
				out = appendMaxForwards(out, r.Value(i))
				continue
			}
		case http1.Expect:
			if r.Framing == http1.None {
				continue // there is no body to wait for
			}
		}
		out = r.AppendLine(out, i)
	}
	return out
}

// appendMaxForwards appends the decremented Max-Forwards, which checkMaxForwards has validated.
func appendMaxForwards(out, value []byte) []byte {
	n, err := strconv.ParseUint(string(value), 10, 31)
	if err != nil || n == 0 {
		return out
	}
	out = append(out, "Max-Forwards: "...)
	return append(strconv.AppendUint(out, n-1, 10), "\r\n"...)
}

// appendConnection appends the hop-by-hop headers and the body framing.
func appendConnection(r *http1.Request, upgrade bool, out []byte) []byte {
	switch {
	case r.Framing == http1.Chunked:
		out = append(out, "Transfer-Encoding: chunked\r\n"...)
	case r.ContentLength >= 0:
		out = http1.AppendContentLength(out, r.ContentLength)
	}
	if r.TakesTrailers {
		out = append(out, "TE: trailers\r\n"...)
	}
	switch {
	case upgrade:
		out = appendUpgrade(r, out)
		if r.TakesTrailers { // RFC 9110 section 10.1.4: TE must be listed in Connection
			return append(out, "Connection: Upgrade, TE\r\n"...)
		}
		return append(out, "Connection: Upgrade\r\n"...)
	case r.TakesTrailers:
		return append(out, "Connection: TE\r\n"...)
	}
	return out
}

// appendUpgrade appends the offered protocols that mayUpgradeTo accepts.
func appendUpgrade(r *http1.Request, out []byte) []byte {
	separator := "Upgrade: "
	for i := r.Find(http1.Upgrade, 0); i >= 0; i = r.Find(http1.Upgrade, i+1) {
		for element, rest := http1.NextElement(r.Value(i)); element != nil; element, rest = http1.NextElement(rest) {
			if mayUpgradeTo(element) {
				out = append(out, separator...)
				out = append(out, element...)
				separator = ", "
			}
		}
	}
	return append(out, "\r\n"...)
}

// offersUpgrade reports whether the client offers a protocol that may be forwarded to the backend.
func offersUpgrade(r *http1.Request) bool {
	for i := r.Find(http1.Upgrade, 0); i >= 0; i = r.Find(http1.Upgrade, i+1) {
		for element, rest := http1.NextElement(r.Value(i)); element != nil; element, rest = http1.NextElement(rest) {
			if mayUpgradeTo(element) {
				return true
			}
		}
	}
	return false
}

// countHops returns the number of times the request has passed through PyServe.
func countHops(r *http1.Request) int {
	n := 0
	for i := r.Find(http1.Via, 0); i >= 0; i = r.Find(http1.Via, i+1) {
		for element, rest := http1.NextElement(r.Value(i)); element != nil; element, rest = http1.NextElement(rest) {
			if isOwnVia(element) {
				n++
			}
		}
	}
	return n
}

// isOwnVia reports whether a Via element (protocol, name, comment) names this proxy.
func isOwnVia(element []byte) bool {
	_, name, ok := bytes.Cut(element, []byte(" "))
	name = bytes.TrimLeft(name, " \t")
	if end := bytes.IndexAny(name, " \t"); end >= 0 {
		name = name[:end]
	}
	return ok && string(name) == forwarded.Pseudonym
}

// appendResponseHeader copies the end-to-end headers of the backend's response.
func (tr *translator) appendResponseHeader(out []byte, a *http1.Response, b *upstream.Backend) []byte {
	list := a.List()
	sized := a.Status < 200 || a.Status == 204 // 1xx and 204 responses have no Content-Length (RFC 9110 section 8.6)
	for i := range list {
		switch id := list[i].ID; {
		case id == http1.Upgrade && a.Status == 426:
			// A 426 response must include Upgrade (RFC 9110 section 15.5.22).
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
			if !tr.req.route.keepURLs {
				out = append(append(out, a.Name(i)...), ": "...)
				out = append(tr.publicURLs(b).AppendPublic(out, a.Value(i)), "\r\n"...)
				continue
			}
		case id == http1.SetCookie:
			if len(tr.req.ctx.Target.Prefix)+len(tr.req.ctx.Target.Mount) > 0 && !tr.req.route.keepURLs {
				out = append(append(out, a.Name(i)...), ": "...)
				urls := tr.publicURLs(b)
				urls.OtherRoute = tr.isOtherRoute
				out = append(urls.AppendPublicCookie(out, a.Value(i)), "\r\n"...)
				continue
			}
		case id == http1.Other && http1.EqualFold(a.Name(i), "alt-svc"):
			continue // Alt-Svc refers to the backend's ports (RFC 7838)
		}
		out = a.AppendLine(out, i)
	}
	return out
}

// isOtherRoute reports whether a path on the request's host belongs to another route with backends.
func (tr *translator) isOtherRoute(path []byte) bool {
	return tr.req.table.Routes.Claims(tr.req.ctx.Target.Host, path, &tr.req.routed,
		func(r *Route) bool { return r != tr.req.route && r.fixedStatus == 0 && r.files == nil })
}

// publicURLs returns the mapping between b's URLs and the client's.
func (tr *translator) publicURLs(b *upstream.Backend) *publicurl.Mapping {
	m := &publicurl.Mapping{
		BackendAddress: []byte(b.Address()), BackendHost: tr.appendHost(nil, b), BackendScheme: "http",
		PublicScheme: tr.req.client.Scheme, PublicHost: tr.req.client.Host, Prefix: string(tr.req.ctx.Target.Prefix),
		BackendPrefix: string(tr.req.ctx.Target.Mount),
	}
	if path := tr.req.pathRewrite(); path.ChangesPath() {
		m.Forward = func(public []byte) ([]byte, bool) { return path.Forwarded(&tr.req.ctx, public) }
	}
	if b.Spec().Discovery != nil { // the backend's address is not a host name
		m.BackendAddress = []byte(b.Endpoint())
	}
	if b.Spec().TLS != nil {
		m.BackendScheme = "https"
	}
	if tr.req.client.Trusted && tr.req.Request.Has(http1.XForwardedOther) {
		m.OuterPrefix = string(tr.req.client.AppendPrefix(nil, &tr.req.Request, tr.req.ctx.Target.Prefix))
	}
	return m
}
