package proxy

import (
	"net/http"
	"time"

	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/wire/grpcweb"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// maxUnsizedCall is the longest message of a unary Connect call without a Content-Length, in bytes, if the route has no buffering. gRPC needs the
// length before the message. By default, gRPC servers accept no longer ones.
const maxUnsizedCall = 4 << 20

// checkWebCall rejects what a gRPC backend cannot get, on a route with grpc_web.
func (x *Exchange) checkWebCall() *Failure {
	r := &x.Request
	switch {
	case grpcweb.IsGet(r):
		x.webCall = grpcweb.Unary // for the form of the response
		return refused(http.StatusMethodNotAllowed, "Calls with the method GET are not supported: use POST.", nil)
	case r.Method == http1.OPTIONS && r.Lookup("access-control-request-method", 0) >= 0:
		return refused(http.StatusForbidden, "Pages of other origins cannot call this service: the route has no cors.", nil)
	case x.webCall == grpcweb.None:
		return nil
	}
	if sentence := grpcweb.Check(r, x.webCall); sentence != "" {
		return refused(http.StatusBadRequest, sentence, nil)
	}
	return nil
}

// beginWebCall buffers a message whose length is unknown.
func (x *Exchange) beginWebCall() *Failure {
	if x.webCall == grpcweb.Unary && x.Request.Framing == http1.Chunked && x.route.buffering == 0 {
		return x.bufferBody(maxUnsizedCall)
	}
	return nil
}

// holdWebMessage reports whether a unary response message of size bytes may be buffered until its trailers arrive.
func (x *Exchange) holdWebMessage(size int) bool {
	// The message is copied once. The same claim covers the request body that is kept for a retry.
	return size <= maxUnsizedCall && x.claims.kept.Grow(x.owner(), budget.Copies, maxKept+2*size)
}

// abortWebCall ends a failed gRPC-Web or Connect stream with a status, which these protocols carry in the body. It reports
// whether that is possible. The next reads from the backend then return the end of the response.
func (x *Exchange) abortWebCall(f *Failure) bool {
	cause := x.Interrupted()
	if x.attempt.web == nil || cause == deadline.CauseClientGone || cause == deadline.CauseDrain {
		return false
	}
	status := x.lateStatus(f)
	if !x.attempt.web.Abort(status, x.lateMessage(status)) {
		return false
	}
	x.attempt.aborted, x.result.grpcStatus = f, x.attempt.web.Status()
	x.RequestEnd.Store(deadline.Never)
	if due := x.clock.After(deadline.StallTimeout); !x.Arm(&x.Timer, deadline.PhaseBody, due) {
		x.Timer.Set(deadline.PhaseBody, due)
	}
	x.ClientConn.SetWriteDeadline(time.Time{}) // if the client has gone, the next write fails too
	return true
}

// respondWebCall sends an error in the form that the client of a call reads.
func (x *Exchange) respondWebCall(status int, sentence string) error {
	message := sentence + " (request " + string(x.client.RequestID) + ")"
	x.result.grpcStatus = grpcStatusOf(status)
	// The backend may have ended an expired call before the node did.
	if status == http.StatusGatewayTimeout && x.grpcTimeout() > 0 || status > 500 && x.callExpired() {
		status, x.result.grpcStatus = http.StatusGatewayTimeout, statusDeadlineExceeded
	}
	sent, kind, body := grpcweb.ErrorResponse(&x.Request, x.webCall, status, x.result.grpcStatus, message)
	x.out = x.appendErrorFields(x.out[:0], status, kind, len(body))
	err := x.downstream.SendOwn(sent, x.out, body)
	x.result.status = status // for logs and metrics, where it is a failure
	return err
}
