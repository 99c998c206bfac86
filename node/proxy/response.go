package proxy

import (
	"context"
	"fmt"
	"time"

	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/wire/http1"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// What a client's connection needs while it sends a response.

// MaxBody returns how long the request's body may be, in bytes. 0: there is no limit.
func (x *Exchange) MaxBody() int64 {
	if x.route == nil {
		return 0
	}
	return x.route.maxBody
}

// BodyTimeout returns how long the bodies may make no progress. 0: there is no limit.
func (x *Exchange) BodyTimeout() time.Duration { return x.route.timeouts.Idle }

// BodyRead reports whether the whole body of the request was read from the client. It is not known if all that was read is still buffered.
func (x *Exchange) BodyRead() (all, known bool) {
	switch {
	case x.Request.Framing == http1.None, x.upload.outcome.complete, x.upload.kept.whole.Load():
		return true, true
	case x.upload.running, x.upload.started:
		return x.upload.read.Load(), true // the response may come before the upload's outcome
	}
	return false, false
}

// ContinuesUpload reports whether the backend gets the rest of the request's body after this response.
func (x *Exchange) ContinuesUpload() bool {
	return x.upload.running && x.Response.Status < 400 && x.waitForArrival()
}

// BeginResponse is called before the head of the final response is sent.
func (x *Exchange) BeginResponse(status int) {
	x.result.status, x.result.headSent = status, true
	if x.rejected() {
		x.upload.rejected.Store(true)
	}
}

// rejected reports whether an error response or a redirect has begun. Clients such as curl stop sending the request's body then.
func (x *Exchange) rejected() bool { return x.result.headSent && x.result.status >= 300 }

// Responded reports whether the final response has begun.
func (x *Exchange) Responded() bool { return x.result.headSent }

// CountSent counts bytes of the response's body.
func (x *Exchange) CountSent(n int) { x.result.sent += int64(n) }

// ArmBody starts the timeout for the next bytes of the response's body.
func (x *Exchange) ArmBody() *Failure {
	if x.Arm(&x.Timer, deadline.PhaseBody, x.clock.After(x.route.timeouts.Idle)) {
		return nil
	}
	return x.ResponseFailure(context.Canceled)
}

// WriteFailure classifies an error of a write to the client.
func (x *Exchange) WriteFailure(err error) *Failure {
	f := x.interruption(err)
	if f == nil {
		return &Failure{Class: ClassClient, Err: fmt.Errorf("write to client: %w", err)}
	}
	if f.Class == ClassUpstreamBefore {
		f.Class = ClassClient // the client did not read in time
	}
	return f
}

// InvalidResponse is the failure of a body that cannot be parsed.
func (x *Exchange) InvalidResponse(err error) *Failure {
	if reason, ok := err.(http1.Reason); ok {
		x.Meter.Rejected(meter.Backend, int(reason))
	}
	return x.ResponseFailure(err)
}

// ResponseFailure classifies an error that came after the head of the response was read. It returns nil if the rest of the
// body reports the error to the client.
func (x *Exchange) ResponseFailure(err error) *Failure {
	f := x.interruption(err)
	if f == nil {
		f = x.uploadFailure()
	}
	if f == nil && x.attempt.conn == nil { // the response comes from a source
		return internalError(err)
	}
	if f == nil {
		f = &Failure{Class: ClassUpstreamAfter, Err: fmt.Errorf("read the response of %s: %w", x.attempt.conn.Backend().Address(), err)}
	}
	if f.Class == ClassUpstreamBefore && x.result.headSent {
		f.Class = ClassUpstreamAfter
	}
	if x.abortWebCall(f) {
		return nil
	}
	return f
}

// Unbuffered returns the backend's connection if it has all of the rest of the response's body; nil: some is buffered, or it is not plain TCP.
func (x *Exchange) Unbuffered() *socket.Conn {
	if !x.FromBackend.Empty() {
		return nil
	}
	return x.attempt.conn.Plain()
}
