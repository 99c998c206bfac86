package proxy

import (
	"bytes"
	"strings"

	"github.com/pyserve/pyserve/node/source/errorpage"
	"github.com/pyserve/pyserve/node/wire/grpcweb"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// ownPage returns the page for an error, that of the route if there is one; nil: there is no page, or the client prefers another type. A client
// without a preference gets the page.
func (x *Exchange) ownPage(status int) *errorpage.Page {
	var pages *errorpage.Set
	switch {
	case x.route != nil:
		pages = x.route.errorPages
	case x.table != nil:
		pages = x.table.ErrorPages
	}
	if pages == nil {
		return nil
	}
	page := pages.For(status)
	if page == nil || preferred(x.acceptHeader(), page.Type) != page.Type {
		return nil
	}
	return page
}

// pageForBackend returns the page that replaces the body of the response in x.Response; nil: the client gets the backend's. That of an API
// stays, since scripts in a page accept every type, and need the reason.
func (x *Exchange) pageForBackend() *errorpage.Page {
	if x.Response.Status < 400 || !x.route.errorPages.Backend || x.target.upgrade || isGRPC(&x.Request) || x.webCall != grpcweb.None {
		return nil
	}
	kind, _, _ := bytes.Cut(x.Response.Get(http1.ContentType), []byte(";"))
	if kind = bytes.TrimSpace(kind); len(kind) > 0 && !http1.EqualFold(kind, "text/html") && !http1.EqualFold(kind, "text/plain") {
		return nil
	}
	return x.ownPage(x.Response.Status)
}

// sendPage sends the response in x.Response with a page in place of its body. Fields such as WWW-Authenticate, Retry-After and Set-Cookie stay.
func (x *Exchange) sendPage(page *errorpage.Page) *Failure {
	for i := range x.Response.List() {
		if isAboutBody(x.Response.Name(i)) {
			x.Response.List()[i].Hop = true
		}
	}
	x.FromBackend.discard() // if that was all, the connection can be used again
	fields, _, err := x.AppendFields(x.out[:0])
	if err != nil {
		return HeadFailure(err)
	}
	body := page.Append(nil, x.Response.Status, string(x.client.RequestID))
	fields = http1.AppendContentLength(fields, int64(len(body)))
	x.out = appendContentType(fields, page.Type)
	if err := x.downstream.SendOwn(x.Response.Status, x.out, body); err != nil {
		return x.WriteFailure(err)
	}
	return nil
}

// isAboutBody reports whether a field is about the body of a response. Content-Security-Policy is, too: it could forbid the styles of the page.
func isAboutBody(name []byte) bool {
	const prefix = "content-"
	if len(name) > len(prefix) && http1.EqualFold(name[:len(prefix)], prefix) {
		return true
	}
	for _, other := range []string{"etag", "last-modified", "accept-ranges", "digest", "repr-digest", "date"} { // the proxy sends the date itself
		if http1.EqualFold(name, other) {
			return true
		}
	}
	return false
}

// appendContentType appends the type of a text that the proxy has made.
func appendContentType(out []byte, kind string) []byte {
	out = append(append(out, "Content-Type: "...), kind...)
	if strings.HasPrefix(kind, "text/") {
		out = append(out, "; charset=utf-8"...)
	}
	return append(out, "\r\n"...)
}
