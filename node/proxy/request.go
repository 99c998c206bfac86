package proxy

import (
	"context"
	"net/http"
	"time"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/telemetry/failurelog"
	"github.com/pyserve/pyserve/node/wire/forwarded"
	"github.com/pyserve/pyserve/node/wire/grpcweb"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// request is what all parts of an exchange know about the request. It knows nothing about backends.
type request struct {
	*Proxy
	clientConn
	requestState
	Request http1.Request
	ctx     filter.Context

	pathBuffer, hostBuffer []byte // for a path or host that is not in normal form
	subjectHead            []byte // backs the head once the client certificate's subject is added
}

// clientConn is the connection or stream to which an exchange is attached.
type clientConn struct {
	*deadline.Watch
	clock      *deadline.Sweeper
	tables     Source
	downstream Downstream
	logins     *Logins
	client     forwarded.Client
	shard      uint32 // of the metrics
}

// requestState is zeroed for each request.
type requestState struct {
	table        *Table
	route        *Route
	lookedUp     bool             // the request was compared with the routes
	webCall      grpcweb.Protocol // the protocol that is translated to gRPC, if any
	mirrored     bool             // the route's mirror gets a copy
	accept       string           // the Accept header of a head that could not be parsed
	sleepFailure *Failure         // why Sleep returned early
	claims       claims
	result       result
}

// result is what is counted and logged.
type result struct {
	begun        time.Time
	status       int // of the final response, once its head is sent
	headSent     bool
	sent         int64 // body bytes
	upstreamTook time.Duration
	class        Class                // of a failure
	grpcStatus   int                  // that the proxy gave a failed call, or 0
	attempts     []failurelog.Attempt // those that failed or were discarded
}

// pause waits for d. It reports false if the request was interrupted, for example at the deadline due.
func (req *request) pause(d time.Duration, due int64) bool {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	req.Dialing.Store(&cancel)
	defer req.Dialing.Store(nil)
	if !req.Arm(&req.Timer, deadline.PhaseResponse, due) {
		return false
	}
	<-ctx.Done()
	return req.Arm(&req.Timer, deadline.PhaseResponse, deadline.Never)
}

// errLengthOverLimit is the result of checkHead for a Content-Length above the route's limit. It must not be modified.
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
