package proxy

import (
	"net/http"
	"time"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/telemetry/failurelog"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/wire/forwarded"
	"github.com/pyserve/pyserve/node/wire/grpcweb"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// request is a client's request and its route. It is plain data, without access to connections or to the proxy.
type request struct {
	Request http1.Request
	client  forwarded.Client
	ctx     filter.Context
	routed  routedRequest // refers to Request and client
	requestState

	pathBuffer, hostBuffer []byte // scratch space for normalizing the path and host
	subjectHead            []byte // backs the head once the client certificate's subject is added
}

// requestState is zeroed for each request.
type requestState struct {
	begun     time.Time
	table     *Table
	route     *Route
	part      *part            // nil unless the route's parts have options; see enterPart
	synthetic bool             // see [Synthetic]
	lookedUp  bool             // the route lookup has run
	webCall   grpcweb.Protocol // the protocol that is translated to gRPC, if any
	accept    string           // the Accept header of a head that could not be parsed
}

// result holds the request's outcome for metrics and logs.
type result struct {
	status       int // final response status, set once the head is sent
	headSent     bool
	sent         int64 // response body bytes sent
	upstreamTook time.Duration
	cache        meter.CacheResult
	class        Class                // failure class, or empty
	grpcStatus   int                  // status that the proxy assigned to a failed call, or 0
	attempts     []failurelog.Attempt // failed or discarded attempts
}

// rejected reports whether an error or redirect response has started. Clients such as curl stop uploading at
// that point.
func (r *result) rejected() bool { return r.headSent && r.status >= 300 }

func (req *request) routeName() string {
	if req.route == nil {
		return noRoute
	}
	return req.route.name
}

// errLengthOverLimit is returned by checkHead if Content-Length exceeds the route's limit. It must not be
// modified.
var errLengthOverLimit = refused(http.StatusRequestEntityTooLarge, tooLong, http1.BodyTooLong)

// checkHead rejects a request whose head shows that it cannot be forwarded. Explain calls it too, so it must not
// count anything or read the body.
func (req *request) checkHead() *Failure {
	if limit := req.bodyLimit(); limit > 0 && req.Request.ContentLength > limit {
		return errLengthOverLimit
	}
	if req.route.grpcWeb {
		return req.checkWebCall()
	}
	return nil
}

// bodyLimit returns the maximum size of the request body in bytes, or 0 if there is no limit.
func (req *request) bodyLimit() int64 {
	r := req.route
	if r.buffering > 0 && !req.ctx.Target.Upgrade && (r.maxBody == 0 || r.buffering < r.maxBody) {
		return r.buffering
	}
	return r.maxBody
}

// bufferLimit returns the maximum size of a request body that is read before a backend is selected, or 0 if the body is
// streamed.
func (req *request) bufferLimit() int64 {
	switch {
	case req.route.buffering == 0 && req.webCall == grpcweb.Unary && req.Request.Framing == http1.Chunked:
		return maxUnsizedCall
	case req.ctx.Target.Upgrade:
		return 0
	}
	return req.route.buffering
}
