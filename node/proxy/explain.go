package proxy

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"strings"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/auth"
	"github.com/pyserve/pyserve/node/filter/cors"
	"github.com/pyserve/pyserve/node/route"
	"github.com/pyserve/pyserve/node/source"
	"github.com/pyserve/pyserve/node/upstream/selection"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// Explanation describes how the proxy would handle a request.
type Explanation struct {
	// Status, Message and Err describe the proxy's response. Status is 0 if the request is forwarded.
	Status  int
	Message string
	Err     error
	// Host and Path are the values matched against routes. They are empty if the request is rejected before
	// routing.
	Host, Path string
	// Steps traces the route lookup. If no route matches, Near is the route that the lower-case path would match, or
	// nil.
	Steps []route.Step[*Route]
	Near  *Route
	// Route is nil if no route matches, or if the proxy itself responds.
	Route *Route
	// Admission lists the config keys of the route's request filters in order. EndedBy is the config key of the
	// filter that rejects or responds to this request, if any.
	Admission []string
	EndedBy   string
	// Open lists caveats, such as filters that could not be applied.
	Open []string
	// Method, Target and Authority describe the request that Backend would receive.
	Method, Target, Authority string
	// StrangeHost is set to Authority if Authority differs from the Origin header of a same-site WebSocket
	// request.
	StrangeHost string
	// Part is the number of the traffic split part that would receive the request, or 0 if there is none.
	Part int
	// Fields are the forwarded headers in order, as "Name: value".
	Fields []string
	// Cache describes how the route's cache would handle the request. It is empty without a cache.
	Cache string
	// Own reports whether the response comes from one of the route's response sources rather than from a
	// backend.
	Own bool
	// Backend is the address of the next backend to be selected; with some policies it is only one of the
	// candidates. Stuck reports whether a sticky cookie selects it.
	Backend string
	Stuck   bool
}

// Explain describes how the proxy would handle a request. It runs the regular serving code but sends nothing.
// tables belongs to the client's listener, head is an HTTP/1.1 request head, and secure reports whether the
// client uses TLS. A panic is reported as status 500.
func (p *Proxy) Explain(tables TableProvider, head []byte, secure bool) (e Explanation) {
	x := p.NewExchange()
	client := &explained{x: x}
	x.downstream = client
	x.client.Secure = secure
	x.begin()
	defer x.ctx.Reset()
	table, unpin := tables.Pin()
	defer unpin()
	x.table = table
	defer func() {
		if defect := recover(); defect != nil {
			e.refused(internalError(panicked(defect)))
		}
	}()
	if f := parseExplained(&x.Request, head); f != nil {
		e.refused(f)
		return e
	}
	if secure && table != nil && table.ClientAuth != nil {
		e.simulateHandshake(x)
	}
	if secure && table != nil && table.Scoped != nil &&
		!table.Scoped.HasCertificate(string(route.CanonicalHost(nil, x.Request.Authority()))) {
		e.Open = append(e.Open, "the TLS handshake fails, because no entry of ssl.certificates matches the host")
	}
	if sent := x.Request.EndToEnd("x-forwarded-for"); sent != nil { // the header simulates the client's address
		if address, err := netip.ParseAddr(string(sent)); err == nil {
			x.client.Peer = address.Unmap()
		}
	}
	f := x.findRoute()
	if f == nil && x.route != nil {
		f = x.checkMaintenance()
	}
	e.decided(x)
	if _, location, ok := strings.Cut(client.fields, "Location: "); ok {
		location, _, _ = strings.Cut(location, "\r\n")
		e.Message = "The listener redirects to " + location
	}
	if f == nil && x.route != nil {
		f = e.filtered(x)
	}
	if f == nil && x.route != nil && !x.result.headSent {
		f = e.served(x, x.route.filters.sources)
	}
	if f == nil && x.route != nil && !x.result.headSent {
		f = e.selectPart(x)
	}
	if f == nil && x.route != nil && !x.result.headSent {
		if f = x.checkHead(); f == nil {
			f = e.selectBackend(x)
		}
		if c := x.route.cache; c != nil {
			e.Cache = c.Explain(&x.ctx, x.cache, x.newOrigin())
		}
	}
	e.refused(f)
	if f != nil && x.isCall() {
		e.Open = append(e.Open, fmt.Sprintf("the client receives this as gRPC status %d",
			grpcStatusOf(f.Status)))
	}
	return e
}

// explained is the Downstream implementation that Explain uses in place of a client connection.
type explained struct {
	Downstream // always nil; the promoted methods are never called
	x          *Exchange
	fields     string // the header of a generated response
}

func (q *explained) Version() string { return "1.1" }

func (q *explained) SendLocalResponse(status int, fields, _ []byte) error {
	q.fields = string(fields)
	q.x.BeginResponse(status)
	return nil
}

func (q *explained) SendResponse(r *Response) *Failure {
	q.x.BeginResponse(r.Status)
	return nil
}

func parseExplained(r *http1.Request, head []byte) *Failure {
	n, err := r.Parse(head)
	var reason http1.Reason
	switch {
	case errors.As(err, &reason):
		return refused(reason.Status(), "The request is invalid: "+reason.String()+".", err)
	case n == 0:
		return refused(http.StatusBadRequest, "The request headers are incomplete.", nil)
	case n < len(head):
		return refused(http.StatusBadRequest, "The request has data after the end of the headers.", nil)
	}
	return nil
}

// refused copies the failure's status, message and error into the explanation. f may be nil.
func (e *Explanation) refused(f *Failure) {
	if f != nil {
		e.Status, e.Message, e.Err = f.Status, f.Message, f.Err
	}
}

// decided records the selected route and how the route lookup found it.
func (e *Explanation) decided(x *Exchange) {
	if x.result.headSent {
		e.Status, e.Message = x.result.status, "The request is not forwarded."
	}
	e.Path, e.Route = string(x.ctx.Target.Path), x.route
	if x.ctx.Target.Path == nil {
		return
	}
	host := route.CanonicalHost(nil, x.Request.Authority())
	e.Host = string(host)
	e.Steps = x.table.Routes.Trace(host, x.ctx.Target.Matched, x.compared())
	if last := len(e.Steps) - 1; e.Route != nil && last >= 0 && e.Steps[last].Value != e.Route &&
		cors.Announced(&x.Request) != nil {
		e.Steps, e.Open = nil, append(e.Open, "route conditions cannot be evaluated for a preflight request")
	}
	if e.Route == nil {
		e.Near, _, _ = x.table.Routes.Lookup(host, bytes.ToLower(x.ctx.Target.Path), &x.routed)
	}
}

// selectPart records the part of the route's split, if any, and applies its options.
func (e *Explanation) selectPart(x *Exchange) *Failure {
	x.backend.selection.Preview(x.cookies)
	e.Part = x.backend.selection.PartIndex()
	if f := x.enterPart(e.Part); f != nil || x.part == nil || x.part.respond == nil {
		return f
	}
	return e.served(x, []source.Responder{x.part.respond})
}

// served runs sources until one responds, and records that response in the explanation.
func (e *Explanation) served(x *Exchange, sources []source.Responder) *Failure {
	for _, s := range sources {
		if e.skips(x, "a source", s) {
			continue
		}
		r := x.fromSource(s)
		if r == nil {
			continue
		}
		location, redirects := r.Header.Get("location")
		size := max(int64(len(r.Body)), r.Length)
		e.Status, e.Message = r.Status, fmt.Sprintf("The route serves a body of %d bytes.", size)
		if redirects {
			e.Message = "The route redirects to " + string(location)
		}
		f := x.respond(r)
		if size == 0 && len(r.Body) > 0 {
			e.Message = "The route serves its custom error page."
		}
		e.Own = f == nil
		return f
	}
	return nil
}

// skips reports whether a filter or source must be skipped for this explanation, and records the reason.
func (e *Explanation) skips(x *Exchange, name string, step any) bool {
	explainer, ok := step.(filter.Explainer)
	if !ok {
		return false
	}
	reason := explainer.SkipReason(&x.ctx)
	if reason != "" {
		e.Open = append(e.Open, name+" was not applied because "+reason)
	}
	return reason != ""
}

// selectBackend records the backend and the request head that it would receive.
func (e *Explanation) selectBackend(x *Exchange) *Failure {
	first, eligible, stuck := x.backend.selection.Preview(x.cookies)
	if first == nil {
		return unavailable(selection.ErrNoBackend)
	}
	e.Backend, e.Stuck = first.Address(), stuck
	e.StrangeHost = x.backend.translate.foreignHost(first)
	if err := x.backend.buildHead(first); err != nil {
		return HeadFailure(err)
	}
	// The request parser cannot be used here, because the proxy's headers may exceed its limits. Host is the
	// first header.
	lines := strings.Split(strings.TrimSuffix(string(x.backend.out), "\r\n\r\n"), "\r\n")
	requestLine := strings.Split(lines[0], " ")
	e.Method, e.Target, e.Fields = requestLine[0], requestLine[1], lines[1:]
	e.Authority = strings.TrimPrefix(e.Fields[0], "Host: ")
	if limit := x.bodyLimit(); limit > 0 && x.Request.Framing == http1.Chunked {
		e.Open = append(e.Open, fmt.Sprintf("a body larger than %d bytes is rejected with 413", limit))
	}
	if !eligible {
		return unavailable(selection.ErrNoBackend)
	}
	return nil
}

// filtered records the route's request filters in e and runs them until one ends the request, omitting the
// filters that Explain skips. It returns the failure from sending that filter's response, if any.
func (e *Explanation) filtered(x *Exchange) (refusal *Failure) {
	if x.route.login != nil {
		e.Open = append(e.Open, "the provider must allow the redirect URI "+auth.RedirectURI(&x.ctx))
	}
	for _, f := range x.route.filters.request {
		if e.Admission = append(e.Admission, f.key); e.EndedBy != "" || e.skips(x, f.key, f.filter) {
			continue
		}
		if r := f.filter.FilterRequest(&x.ctx); r != nil {
			e.EndedBy, e.Status, e.Message = f.key, r.Status, "The request is not forwarded."
			refusal = x.respond(r)
		}
	}
	return refusal
}
