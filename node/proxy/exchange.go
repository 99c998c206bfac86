package proxy

import (
	"net/http"
	"time"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/errorpage"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/wire/forwarded"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// Exchange is one request and its response. It finds the route, runs its filters, and obtains the response
// from a filter, a source or a backend. It is owned by its connection's or stream's goroutine, and is pooled
// with its buffers.
type Exchange struct {
	*Proxy
	request
	clientConn
	result  result
	claims  claims
	backend forwarder
	record  recorder
	origin  origin

	sleepFailure *Failure   // reason that Sleep returned early
	streamed     Response   // stored here to avoid an allocation when passed to a front end
	sourceBody   readerBody // likewise
}

// NewExchange returns an exchange that is not attached to a connection. It connects each part to the state that it
// uses, field by field, because large struct literals would overflow the 4 KB stack that serves a request.
func (p *Proxy) NewExchange() *Exchange {
	x := &Exchange{Proxy: p}
	req, client := &x.request, &x.clientConn
	x.pathBuffer, x.hostBuffer = make([]byte, 0, pathBufferSize), make([]byte, 0, hostBufferSize)
	x.ctx = filter.NewContext(x, &x.Request, &x.client, &p.shared)
	x.routed = routedRequest{&x.Request, &x.client, client}
	x.claims.memory, x.claims.req, x.claims.client = p.memory, req, client

	fw := &x.backend
	fw.req, fw.client, fw.result, fw.claims = req, client, &x.result, &x.claims
	fw.telemetry, fw.cookies, fw.mirrors, fw.tunnels = &p.telemetry, p.cookies, p.mirrors, p.tunnels
	fw.in, fw.out = http1.NewResponseBuffer(backendBufferSize), make([]byte, 0, HeadBufferSize)
	fw.translate.req = req

	u := &fw.upload
	u.req, u.client, u.result, u.claims, u.telemetry = req, client, &x.result, &x.claims, &p.telemetry
	u.done, u.arrival = make(chan uploadOutcome, 1), make(chan struct{}, 1)

	rec := &x.record
	rec.req, rec.client, rec.result, rec.telemetry = req, client, &x.result, &p.telemetry
	rec.attempt, rec.translate = &fw.attempt, &fw.translate
	return x
}

// Attach prepares a new or detached exchange for the requests of a client connection or stream. shard selects the metrics shard.
func (x *Exchange) Attach(c *Connection, w *deadline.Watch, by Downstream, shard uint32) {
	x.Watch, x.clock, x.tables, x.downstream, x.logins = w, c.Clock, c.Tables, by, c.Logins
	x.shard, x.addrs = shard, c.Addrs
	x.client.Peer, x.client.Secure, x.client.Subject, x.handshake = c.Peer, c.Secure, nil, nil
	if c.TLS != nil {
		x.client.Subject, x.handshake = c.TLS.subject, &c.TLS.handshake
	}
}

// Detach drops all references to the last request and its client. It reports false if the exchange must not be reused,
// because its buffers have grown too large.
func (x *Exchange) Detach() bool {
	if max(x.backend.in.Size(), cap(x.backend.out), cap(x.subjectHead)) > MaxPooledSize {
		return false
	}
	x.clientConn, x.client, x.streamed = clientConn{}, forwarded.Client{}, Response{}
	x.sourceBody.reader = nil
	x.reset()
	return true
}

// reset clears the per-request state.
func (x *Exchange) reset() {
	x.requestState, x.result, x.sleepFailure, x.offLoop = requestState{}, result{}, nil, false
	x.claims.claimSet, x.client.SendsCertificate = claimSet{}, false
	x.backend.reset()
}

// begin starts a request. The caller must defer x.ctx.Reset.
func (x *Exchange) begin() {
	x.reset()
	x.ctx.Start = time.Now()
	x.begun = x.ctx.Start
}

// Reject responds to a request that is invalid or timed out. If the request could not be parsed, head holds
// the bytes read so far. The failure's status is 0 if no response was sent.
func (x *Exchange) Reject(status int, message string, err error, head []byte) *Failure {
	x.begin()
	defer x.ctx.Reset()
	if head != nil {
		x.Request.Reset()
		x.accept = errorpage.AcceptIn(head)
	}
	x.readClient()
	f := refused(status, message, err)
	x.fail(f)
	x.account(f)
	return f
}

// Handle serves the request in x.Request. It returns the failure, if any, after sending an error response if
// still possible. The request body is not read after Handle returns.
//
// Cleanup is deferred so that a panic outside serve, for example in a log handler, does not leak resources.
func (x *Exchange) Handle() *Failure {
	x.begin()
	table, unpin := x.tables.Pin()
	defer unpin() // runs last, so that a generation is released after its requests are counted
	defer x.ctx.Reset()
	x.table = table
	x.Meter.AddInFlight(x.shard, 1)
	defer x.Meter.AddInFlight(x.shard, -1)
	defer x.backend.release()
	f := x.serveRecovered()
	if f != nil {
		x.fail(f)
	}
	x.backend.finish(f)
	x.account(f)
	return f
}

// serveRecovered turns a panic into an internal error, so that it affects only this request.
func (x *Exchange) serveRecovered() (f *Failure) {
	defer func() {
		if p := recover(); p != nil {
			f = internalError(panicked(p))
		}
	}()
	return x.serve()
}

// serve handles the request from the route lookup to the end of the response.
func (x *Exchange) serve() *Failure {
	f := x.findRoute()
	if x.sample != nil && x.lookedUp && x.table.Sampled != nil {
		x.record.sampleRequest()
	}
	if f != nil || x.result.headSent {
		return f
	}
	if x.needsGoroutine() {
		x.leaveLoop()
	}
	if f := x.checkMaintenance(); f != nil {
		return f
	}
	if f, ended := x.filterRequest(); ended {
		return f
	}
	for _, s := range x.route.filters.sources {
		if r := x.fromSource(s); r != nil {
			return x.respond(r)
		}
	}
	if x.route.parts != nil {
		if f, ended := x.selectPart(); ended {
			return f
		}
	}
	if x.route.cache != nil {
		return x.serveCached()
	}
	if f := x.backend.forward(); f != nil {
		return f
	}
	if f := x.relayResponse(x.backendResponse()); f != nil {
		return f
	}
	return x.backend.attempt.aborted
}

// account updates the metrics, writes the access log, and ends the trace. f is the request's failure, or nil.
func (x *Exchange) account(f *Failure) {
	fw := &x.backend
	s := summary{
		took: time.Since(x.begun), received: x.downstream.Received(fw.upload.received), grpcStatus: -1,
		part: fw.selection.PartIndex(),
	}
	if x.result.headSent {
		s.grpcStatus = fw.grpcStatus()
		s.declined = x.ctx.Target.Upgrade && fw.attempt.backend != nil && fw.response.Status/100 == 2
	}
	x.record.count(s)
	x.record.countOutcome(s, f)
	fw.countLastAttempt(s)
	if x.result.status >= http.StatusInternalServerError && x.result.class == "" && fw.attempt.backend != nil {
		x.record.recordBackendError()
	}
	if x.accessLog != nil {
		x.record.logAccess(s)
	}
	if trace := x.ctx.Trace; trace != nil {
		if trace.Sampled() && trace.InAttempt() {
			fw.endAttemptSpan(fw.attempt.backend, f, s.grpcStatusName())
		}
		x.record.endTrace(f, s)
	}
}

// Buffer sizes in bytes.
const (
	// ClientBufferSize is the size of a buffer that holds a typical request head and the start of its body.
	ClientBufferSize = 32 << 10
	// backendBufferSize is the size of the buffer for backend responses, including http1.Headroom.
	backendBufferSize = 36 << 10
	// HeadBufferSize is the initial size of a buffer for outgoing heads.
	HeadBufferSize = 4 << 10
	// Sizes of the buffers for paths and hosts that need normalization.
	pathBufferSize, hostBufferSize = 4 << 10, 256
	// MaxPooledSize is the maximum size of a pooled buffer.
	MaxPooledSize = http1.MaxHead + ClientBufferSize
)
