package proxy

import (
	"net/http"
	"time"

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

// beginWebCall applies the call's timeout, and buffers a message whose length is unknown.
func (x *Exchange) beginWebCall() *Failure {
	r := &x.Request
	if d, ok := grpcweb.Timeout(r, x.webCall); ok {
		x.RequestEnd.Store(min(x.RequestEnd.Load(), x.clock.After(max(d, 1))))
	}
	if x.webCall == grpcweb.Unary && r.Framing == http1.Chunked && x.route.buffering == 0 {
		return x.bufferBody(maxUnsizedCall)
	}
	return nil
}

// respondWebCall sends an error in the form that the client of a call reads.
func (x *Exchange) respondWebCall(status int, sentence string) error {
	message := sentence + " (request " + string(x.client.RequestID) + ")"
	x.result.grpcStatus = grpcStatusOf(status)
	d, limited := grpcweb.Timeout(&x.Request, x.webCall)
	if limited && (status == http.StatusGatewayTimeout || status > 500 && time.Since(x.result.begun) >= d) {
		status, x.result.grpcStatus = http.StatusGatewayTimeout, 4 // DEADLINE_EXCEEDED; the backend may have ended the call before the node did
	}
	sent, kind, body := grpcweb.ErrorResponse(&x.Request, x.webCall, status, x.result.grpcStatus, message)
	x.out = x.appendErrorFields(x.out[:0], status, kind, len(body))
	err := x.downstream.SendOwn(sent, x.out, body)
	x.result.status = status // for logs and metrics, where it is a failure
	return err
}
