package proxy

import (
	"cmp"
	"net/http"
	"time"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/errorpage"
	"github.com/pyserve/pyserve/node/wire/grpcweb"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// respondError sends an error response: one sentence and the request's ID.
func (x *Exchange) respondError(status int, sentence string) error {
	switch {
	case x.webCall != grpcweb.None:
		return x.respondWebCall(status, sentence)
	case isGRPC(&x.Request):
		return x.respondGRPC(status, sentence)
	}
	kind, body := errorpage.Default(cmp.Or(x.accept, errorpage.Accept(&x.Request)), status, sentence, string(x.client.RequestID))
	r := x.errorResponse(status, kind, body)
	if f := x.filterResponse(r); f != nil {
		return f.Err
	}
	return x.downstream.SendOwn(status, r.Header.Buf, r.Body)
}

// errorResponse returns an error response that has not passed the filters yet.
func (x *Exchange) errorResponse(status int, kind string, body []byte) *filter.Response {
	r := x.ctx.Respond(status, body)
	r.Kind, r.Header.Buf = filter.Error, append(r.Header.Buf, x.errorHeader...)
	h := &r.Header
	h.AddContentType(kind)
	h.Add("Cache-Control", "no-store")
	h.Add("X-Content-Type-Options", "nosniff")
	h.AddBytes("X-Request-ID", x.client.RequestID)
	switch {
	case status == http.StatusMethodNotAllowed && x.webCall != grpcweb.None: // see checkWebCall
		h.Add("Allow", "POST")
	case status == http.StatusServiceUnavailable && !h.Has("retry-after"):
		h.AddRetryAfter(time.Second)
	}
	return r
}

// appendErrorFields appends the header of a call's error response.
func (x *Exchange) appendErrorFields(out []byte, status int, kind string, size int) []byte {
	x.ctx.Call = true // also without a route
	r := x.errorResponse(status, kind, make([]byte, size))
	x.filterResponse(r)
	return append(out, r.Header.Buf...)
}

// checkConnection rejects a request that must not come over this connection, or with a body.
func (x *Exchange) checkConnection() *Failure {
	r := &x.Request
	switch {
	case r.HTTPS && !x.client.Secure && !x.client.Trusted: // RFC 9110 section 7.4
		return refused(http.StatusMisdirectedRequest, "An https URL cannot be requested over a connection without TLS.", nil)
	case r.Method == http1.TRACE && r.Framing != http1.None: // RFC 9110 section 9.3.8
		return refused(http.StatusBadRequest, "A TRACE request must not have a body.", nil)
	}
	return nil
}
