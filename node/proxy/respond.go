package proxy

import (
	"bytes"
	"cmp"
	"errors"
	"log/slog"
	"net/http"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/wire/http1"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// filterRequest runs the route's request filters. It returns the response of the filter that ends the request, or nil.
func (x *Exchange) filterRequest() *filter.Response {
	for _, f := range x.route.filters.request {
		if r := f.filter.FilterRequest(&x.ctx); r != nil {
			r.Setting = cmp.Or(r.Setting, f.key)
			return r
		}
	}
	return nil
}

// filterResponse adds the listener's headers and runs the route's response filters. Every final response passes
// through it, wherever it comes from.
func (x *Exchange) filterResponse(r *filter.Response) *Failure {
	h := &r.Header
	if r.Status >= http.StatusInternalServerError && !h.Has("x-request-id") {
		h.AddBytes("X-Request-ID", x.client.RequestID)
	}
	if t := x.table; t != nil {
		// RFC 6797 section 7.2 forbids HSTS over plain HTTP.
		if t.HSTS != "" && x.client.HTTPS() && !h.Has("strict-transport-security") {
			h.Buf = append(h.Buf, t.HSTS...)
		}
		if t.AltSvc != "" && x.client.Secure && x.downstream.Version() != "3.0" &&
			(t.AltSvcEnd.IsZero() || !x.ctx.Start.After(t.AltSvcEnd)) {
			h.Buf = append(h.Buf, t.AltSvc...)
		}
	}
	var filters []filter.ResponseFilter
	switch {
	case x.route != nil:
		filters = x.route.filters.response
	case x.table != nil && x.table.ErrorPages != nil:
		filters = []filter.ResponseFilter{x.table.ErrorPages}
	}
	for _, f := range filters {
		if err := f.FilterResponse(&x.ctx, r); err != nil {
			return HeadFailure(err)
		}
	}
	if r.Private {
		h.MakePrivate()
	}
	if !r.Streamed && r.Status != http.StatusNoContent && r.Status != http.StatusNotModified {
		h.Buf = http1.AppendContentLength(h.Buf, int64(len(r.Body)))
	}
	return nil
}

// respond sends the response of a filter, a source or the proxy itself. For an error it only returns the failure.
func (x *Exchange) respond(r *filter.Response) *Failure {
	if r.Kind == filter.Error {
		x.errorHeader = bytes.Clone(r.Header.Buf)
		return failureOf(r)
	}
	if r.Err != nil && r.Status >= http.StatusInternalServerError { // a filter relays another server's error
		f := failureOf(r)
		x.recordFailure(f)
		x.result.class = f.Class
		x.counts().Failed(x.shard, f.Class.index())
		defer x.logFailure(f, slog.LevelError)
	}
	if f := x.filterResponse(r); f != nil {
		return f
	}
	if err := x.downstream.SendOwn(r.Status, r.Header.Buf, r.Body); err != nil {
		return &Failure{Class: ClassClient, Err: err}
	}
	return nil
}

func failureOf(r *filter.Response) *Failure {
	f := &Failure{Class: ClassClient, Status: r.Status, Message: r.Message, Err: r.Err, setting: r.Setting}
	if errors.Is(r.Err, filter.ErrTooLong) {
		return HeadFailure(r.Err)
	}
	if r.Status >= http.StatusInternalServerError {
		f.Class = ClassOurs
	}
	return f
}

// Response is a streamed response, ready for a front end to send.
type Response struct {
	Status int
	Reason []byte
	Header []byte // lines in wire format, without hop-by-hop headers
	Dated  bool   // Header includes Date
	// Framing describes the bytes in the body's buffer. With http1.Length, Header includes Content-Length.
	Framing http1.Framing
	Body    Body
}

// backendBody is the body of the backend's response.
type backendBody struct{ x *Exchange }

func (b backendBody) Buffer() *BackendInput  { return &b.x.FromBackend }
func (b backendBody) Fill() *Failure         { return b.x.readInto(&b.x.FromBackend) }
func (b backendBody) Trailer() *http1.Fields { return b.x.FromBackend.Body.Trailer() }
func (b backendBody) Socket() *socket.Conn   { return b.x.Unbuffered() }

func (b backendBody) Failure(err error) *Failure {
	if !b.x.result.headSent {
		return b.x.AttemptFailure(err, true)
	}
	return b.x.InvalidResponse(err)
}

// relay sends the backend's response.
func (x *Exchange) relay() *Failure {
	a := &x.Response
	r := x.ctx.Stream(a.Status, nil, a.ContentLength)
	r.Kind = filter.Proxied
	r.Header.Buf = x.appendResponseHeader(r.Header.Buf)
	if len(x.route.filters.body) > 0 && a.Framing == http1.Chunked {
		r.Length = x.FromBackend.bodySize()
	}
	if f := x.filterResponse(r); f != nil {
		return f
	}
	if x.target.upgrade && r.Status == http.StatusForbidden {
		x.logForeignOrigin(r.Status)
	}
	// The sticky cookie comes last, so that response_headers cannot edit it.
	r.Header.Buf = x.selection.AppendCookie(r.Header.Buf, r.Header.Buf, x.attempt.backend, x.client.HTTPS(), x.cookies)
	if !r.Streamed { // a filter has replaced the body
		x.FromBackend.discard()
		if err := x.downstream.SendOwn(r.Status, r.Header.Buf, r.Body); err != nil {
			return x.WriteFailure(err)
		}
		return nil
	}
	x.streamed = Response{
		Status: r.Status, Reason: a.ReasonPhrase(), Header: r.Header.Buf, Dated: isDated(a), Framing: a.Framing, Body: backendBody{x},
	}
	if r.Status == http.StatusSwitchingProtocols {
		return x.downstream.StartTunnel(&x.streamed)
	}
	return x.stream(r, &x.streamed)
}

// isDated reports whether the backend's Date header is forwarded.
func isDated(a *http1.Response) bool {
	i := a.Find(http1.Date, 0)
	return i >= 0 && !a.List()[i].Hop
}
