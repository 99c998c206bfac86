package proxy

import (
	"bytes"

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
	if x.route.errorPages == nil || x.Response.Status < 400 || !x.route.errorPages.Backend || x.target.upgrade || isGRPC(&x.Request) || x.webCall != grpcweb.None {
		return nil
	}
	kind, _, _ := bytes.Cut(x.Response.Get(http1.ContentType), []byte(";"))
	if kind = bytes.TrimSpace(kind); len(kind) > 0 && !http1.EqualFold(kind, "text/html") && !http1.EqualFold(kind, "text/plain") {
		return nil
	}
	return x.ownPage(x.Response.Status)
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
