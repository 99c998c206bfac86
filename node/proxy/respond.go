package proxy

import (
	"bytes"
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/source"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// filterRequest runs the route's request filters, and reports whether one of them ended the request.
func (x *Exchange) filterRequest() (_ *Failure, ended bool) {
	for _, f := range x.route.filters.request {
		r := f.filter.FilterRequest(&x.ctx)
		if x.sleepFailure != nil {
			return x.sleepFailure, true
		}
		if r != nil {
			r.Setting = cmp.Or(r.Setting, f.key)
			return x.respond(r), true
		}
	}
	return nil, false
}

// Sleep implements [filter.Engine].
func (x *Exchange) Sleep(d time.Duration) {
	if x.Watch == nil { // called from Explain
		return
	}
	if x.sleepFailure = x.claims.claimRequest(false); x.sleepFailure != nil { // paused requests can accumulate
		return
	}
	x.pause(d, deadline.Never)
	x.sleepFailure = x.backend.upload.interruption(context.Canceled)
}

// fromSource returns the response from the content source s, or nil if s does not handle the request.
func (x *Exchange) fromSource(s source.Responder) *filter.Response {
	r := s.Serve(&x.ctx)
	if r != nil && r.Kind != filter.Error {
		r.Kind = filter.Content
	}
	return r
}

// filterResponse adds the listener's headers and runs the route's response filters. Every final response
// passes through it, regardless of origin.
func (x *Exchange) filterResponse(r *filter.Response) *Failure {
	h := &r.Header
	if r.Status >= http.StatusInternalServerError && !h.Has("x-request-id") {
		h.AddBytes("X-Request-ID", x.client.RequestID)
	}
	if t := x.table; t != nil {
		hsts := t.HSTS
		if x.route != nil {
			hsts = x.route.https.HSTS(hsts)
		}
		// RFC 6797 section 7.2 forbids HSTS over plain HTTP.
		if hsts != "" && x.client.HTTPS() && !h.Has("strict-transport-security") {
			h.Buf = append(h.Buf, hsts...)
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
	if p := x.part; p != nil && p.responseHeaders != nil {
		if err := p.responseHeaders.FilterResponse(&x.ctx, r); err != nil {
			return HeadFailure(err)
		}
	}
	// A trusted proxy's cache serves clients of all networks, and Vary cannot name the address.
	if r.Private || x.client.Trusted && x.route != nil && x.route.hasClients {
		h.MakePrivate()
	} else if r.PrivateUnlessPublic {
		h.MakePrivateUnlessPublic()
	}
	if !r.Streamed && r.Status != http.StatusNoContent && r.Status != http.StatusNotModified {
		h.Buf = http1.AppendContentLength(h.Buf, int64(len(r.Body)))
	}
	return nil
}

// respond sends a response from a filter, a source or the proxy itself. If r.Kind is filter.Error, respond sends
// nothing and returns the corresponding failure.
func (x *Exchange) respond(r *filter.Response) *Failure {
	if r.Kind == filter.Error {
		return failureOf(r)
	}
	if r.Err != nil && r.Status >= http.StatusInternalServerError { // a filter relays another server's error
		f := failureOf(r)
		x.record.recordFailure(f)
		defer x.record.countFailure(f)
	}
	if r.Reader != nil {
		defer r.Reader.Close()
		if r.Length >= 0 {
			r.Header.Buf = http1.AppendContentLength(r.Header.Buf, r.Length)
		}
	}
	if r.Kind == filter.Content && r.Status/100 == 2 && x.ctx.Target.Upgrade && x.downstream.Version() >= "2.0" {
		// A 2xx response to CONNECT would open a WebSocket (RFC 8441 section 5, RFC 9220).
		return refused(http.StatusBadRequest, "This URL does not accept WebSocket connections.", nil)
	}
	if f := x.filterResponse(r); f != nil {
		return f
	}
	if r.Streamed {
		body := &x.sourceBody
		*body = readerBody{reader: r.Reader, in: &x.backend.in}
		body.in.Reset()
		x.streamed = Response{
			Reason: append(body.reason[:0], http.StatusText(r.Status)...), HasDate: r.Header.Has("date"), Body: body,
		}
		if x.Request.Method == http1.HEAD {
			body.in.Expect(0)
		} else {
			x.streamed.Framing = body.in.Expect(r.Length)
		}
		if f := x.prepareFile(r, &x.streamed); f != nil {
			return f
		}
		return x.stream(r, &x.streamed)
	}
	if err := x.downstream.SendLocalResponse(r.Status, r.Header.Buf, r.Body); err != nil {
		return &Failure{Class: ClassClient, Err: err}
	}
	return nil
}

func failureOf(r *filter.Response) *Failure {
	f := &Failure{
		Class: ClassClient, Status: r.Status, Message: r.Message, Err: r.Err, setting: r.Setting,
		links: r.Links,
	}
	f.header = bytes.Clone(r.Header.Buf)
	if r.Status >= http.StatusInternalServerError {
		f.Class = ClassOurs
	}
	return f
}

// Response is a streamed response, ready for a front end to send.
type Response struct {
	Status  int
	Reason  []byte
	Header  []byte // lines in wire format, without hop-by-hop headers
	HasDate bool   // Header includes Date
	// Framing describes the bytes in the body's buffer. With http1.Length, Header includes Content-Length.
	Framing http1.Framing
	Body    Body
	// File, if set, is the file section that contains the whole body and may be sent instead of reading Body.
	// Body's buffer is then empty.
	File FileSection
	// Upstream is the backend's parsed head, or nil if the response comes from a source.
	Upstream *http1.Response
}

// backendResponse returns the backend's response, before any filters.
func (x *Exchange) backendResponse() *filter.Response {
	a := &x.backend.response
	r := x.ctx.Stream(a.Status, nil, a.ContentLength)
	r.Kind = filter.Proxied
	r.Header.Buf = x.backend.translate.appendResponseHeader(r.Header.Buf, a, x.backend.attempt.backend)
	if len(x.route.filters.body) > 0 && a.Framing == http1.Chunked {
		r.Length = x.backend.in.BodySize()
	}
	x.cache.Invalidate(&x.ctx, r)
	return r
}

// relayResponse applies the response filters to r, the response returned by backendResponse, and sends it to the
// client.
func (x *Exchange) relayResponse(r *filter.Response) *Failure {
	a := &x.backend.response
	if f := x.filterResponse(r); f != nil {
		return f
	}
	if x.ctx.Target.Upgrade && r.Status == http.StatusForbidden {
		x.record.logForeignOrigin(r.Status)
	}
	// The sticky cookie is appended last, so that the response_headers setting cannot edit it.
	r.Header.Buf = x.backend.selection.AppendCookie(r.Header.Buf, r.Header.Buf, x.backend.attempt.backend,
		x.client.HTTPS(), x.cookies)
	if !r.Streamed { // a filter has replaced the body
		x.backend.in.Discard()
		if err := x.downstream.SendLocalResponse(r.Status, r.Header.Buf, r.Body); err != nil {
			return x.WriteFailure(err)
		}
		return nil
	}
	x.streamed = Response{
		Status: r.Status, Reason: a.ReasonPhrase(), Header: r.Header.Buf, HasDate: forwardsDate(a), Framing: a.Framing,
		Body: &x.backend, Upstream: a,
	}
	if r.Status == http.StatusSwitchingProtocols {
		return x.downstream.StartTunnel(&x.streamed)
	}
	return x.stream(r, &x.streamed)
}

// forwardsDate reports whether the backend's Date header is forwarded.
func forwardsDate(a *http1.Response) bool {
	i := a.Find(http1.Date, 0)
	return i >= 0 && !a.List()[i].Hop
}
