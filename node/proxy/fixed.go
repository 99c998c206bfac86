package proxy

import (
	"errors"
	"net/http"
	"strconv"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/rewrite"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// respondFixed sends the response of a route without backends.
func (x *Exchange) respondFixed() *Failure {
	fixed := x.route.rules.Fixed
	if fixed.Status/100 == 2 && x.target.upgrade && x.downstream.Version() >= "2.0" {
		// A 2xx response to CONNECT would open a WebSocket (RFC 8441 section 5, RFC 9220).
		return refused(http.StatusBadRequest, "No WebSocket can be opened here.", nil)
	}
	r := x.ctx.Respond(fixed.Status, fixed.Body(rewrite.VariablesOf(&x.ctx)))
	r.Kind = filter.Content
	if fixed.ContentType != "" {
		r.Header.Add("Content-Type", fixed.ContentType)
	}
	if fixed.IsRedirect() {
		if fixed.LacksHost(rewrite.VariablesOf(&x.ctx)) {
			return refused(http.StatusBadRequest, "The redirect needs a host, and the request names none.", nil)
		}
		r.Header.Buf = append(fixed.AppendLocation(append(r.Header.Buf, "Location: "...), rewrite.VariablesOf(&x.ctx)), "\r\n"...)
	}
	if len(r.Header.Buf) > 2*http1.MaxHead {
		return HeadFailure(filter.ErrTooLong)
	}
	return x.respond(r)
}

// describeFixed describes the fixed response to operators.
func (x *Exchange) describeFixed(fixed *rewrite.Response) string {
	if fixed.IsRedirect() {
		return "The route redirects to " + string(fixed.AppendLocation(nil, rewrite.VariablesOf(&x.ctx)))
	}
	body := fixed.Body(rewrite.VariablesOf(&x.ctx))
	if len(body) == 0 && x.route.errorPages != nil && x.route.errorPages.For(fixed.Status) != nil {
		return "The route itself responds, with its error page."
	}
	return "The route itself responds, with a body of " + strconv.Itoa(len(body)) + " bytes."
}

// HeadFailure is the failure of a head that cannot be written.
func HeadFailure(err error) *Failure {
	if errors.Is(err, filter.ErrTooLong) {
		return refused(http.StatusRequestHeaderFieldsTooLarge, "The request is too long with what the route adds to it.", err)
	}
	return internalError(err)
}
