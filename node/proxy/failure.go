package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"runtime/debug"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/errorpage"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/grpcweb"
	"github.com/pyserve/pyserve/node/wire/http1"
	"github.com/pyserve/pyserve/node/wire/http2"
)

// Class is the cause of a failed request, for logs and metrics.
type Class string

const (
	// ClassClient means that the request was invalid or the client closed the connection.
	ClassClient Class = "client"
	// ClassUpstreamBefore means that the backend failed before any response bytes were sent to the client.
	ClassUpstreamBefore Class = "upstream_before_bytes"
	// ClassUpstreamAfter means that the backend failed mid-response and the client connection was closed.
	ClassUpstreamAfter Class = "upstream_after_bytes"
	// ClassOurs means that an internal error occurred or a proxy limit was reached.
	ClassOurs Class = "ours"
)

// Classes returns all failure classes, in the order in which package meter indexes them.
func Classes() []string {
	return []string{string(ClassClient), string(ClassUpstreamBefore), string(ClassUpstreamAfter), string(ClassOurs)}
}

func (c Class) index() int {
	switch c {
	case ClassClient:
		return 0
	case ClassUpstreamBefore:
		return 1
	case ClassUpstreamAfter:
		return 2
	}
	return 3
}

// Failure describes a failed request. Status and Message are sent to the client; Err never is.
type Failure struct {
	Class Class
	// Status is 0 if no response is possible and the connection must close.
	Status  int
	Message string
	Err     error

	// setting is the config key that would change the outcome. It is needed only where settingFor cannot derive it.
	setting string
	// header holds additional header lines for the error response.
	header []byte
	links  []filter.Link

	// These fields are inputs to the retry policy.
	unsent    bool // the backend was not reached, or refused is set
	refused   bool // the backend did not process the request, and may accept it later
	responded bool // the backend sent part of a response
	timeout   bool
}

func refused(status int, message string, err error) *Failure {
	return &Failure{Class: ClassClient, Status: status, Message: message, Err: err}
}

const tooLong = "The body of the request is too long."

// bodyTooLong returns the failure for a body that exceeds the limit.
func (u *upload) bodyTooLong() *Failure {
	u.telemetry.Meter.Rejected(meter.Client, int(http1.BodyTooLong))
	return refused(http.StatusRequestEntityTooLarge, tooLong, http1.BodyTooLong)
}

func internalError(err error) *Failure {
	return &Failure{Class: ClassOurs, Status: http.StatusInternalServerError, Message: "Internal proxy error.", Err: err}
}

var errPanic = errors.New("panic")

// panicked returns an error with a panic's cause and stack. Call it from the deferred function that recovers.
func panicked(cause any) error { return fmt.Errorf("%w: %v\n%s", errPanic, cause, debug.Stack()) }

var errClientGone = errors.New("client closed the connection")

// interruption returns the failure for a request that the deadline sweeper interrupted, or nil.
func (u *upload) interruption(err error) *Failure {
	switch u.client.Interrupted() {
	case deadline.CauseClientGone:
		return &Failure{Class: ClassClient, Err: errClientGone}
	case deadline.CauseDrain:
		return &Failure{Class: ClassOurs, Err: errors.New("aborted by drain timeout")}
	case deadline.CauseRequest:
		return &Failure{Class: ClassUpstreamBefore, Status: http.StatusGatewayTimeout, timeout: true,
			Message: "The request timed out.", Err: err}
	case deadline.CauseTimeout:
		return &Failure{Class: ClassUpstreamBefore, Status: http.StatusGatewayTimeout, timeout: true,
			Message: "The backend did not respond in time.", Err: err}
	case deadline.CauseUpload:
		return u.timeoutFailure(err)
	}
	return nil
}

// timeoutFailure returns the failure for a stalled body: either the client did not send it or the backend did
// not read it.
func (u *upload) timeoutFailure(err error) *Failure {
	if u.running { // the upload was interrupted and will stop shortly
		u.wait()
	}
	if u.outcome.client != nil {
		return &Failure{Class: ClassClient, Status: http.StatusRequestTimeout, timeout: true,
			Message: "The request body timed out.", Err: u.outcome.client}
	}
	return &Failure{Class: ClassUpstreamBefore, Status: http.StatusGatewayTimeout, timeout: true,
		Message: "The backend did not read the request in time.", Err: err}
}

// attemptFailure classifies an attempt's error. responded reports whether the backend sent part of a
// response.
func (fw *forwarder) attemptFailure(err error, responded bool) *Failure {
	if f := fw.upload.interruption(err); f != nil {
		f.responded = responded
		return f
	}
	if f := fw.upload.failure(); f != nil {
		f.responded = responded
		return f
	}
	if errors.Is(err, http2.ErrHeaderTooLarge) {
		return refused(http.StatusRequestHeaderFieldsTooLarge,
			"The request headers exceed the backend's limit.", err)
	}
	f := &Failure{Class: ClassUpstreamBefore, Status: http.StatusBadGateway, Err: err, responded: responded}
	f.refused = !responded && errors.Is(err, http2.ErrUnprocessed)
	f.unsent = f.refused
	var reason http1.Reason
	switch {
	case errors.As(err, &reason) && reason != http1.Truncated:
		fw.telemetry.Meter.Rejected(meter.Backend, int(reason))
		f.responded, f.Message = true, "The backend's response is invalid."
	case responded:
		f.Message = "The backend's response is incomplete."
	default:
		f.Message = "The backend closed the connection without a response."
	}
	return f
}

// dialFailure classifies an error connecting to a backend.
func (fw *forwarder) dialFailure(err error) *Failure {
	if f := fw.upload.interruption(err); f != nil {
		return f
	}
	if upstream.IsLocal(err) {
		return &Failure{Class: ClassOurs, Status: http.StatusServiceUnavailable,
			Message: "This node cannot open another connection.", Err: err, unsent: true}
	}
	f := &Failure{Class: ClassUpstreamBefore, Status: http.StatusBadGateway,
		Message: "The backend could not be reached.", Err: err, unsent: true}
	switch {
	case isTimeout(err):
		f.timeout, f.Status, f.Message = true, http.StatusGatewayTimeout, "The backend did not respond in time."
	case errors.Is(err, http2.ErrNotHTTP2):
		f.Message = "The backend does not speak HTTP/2."
	}
	return f
}

func isTimeout(err error) bool {
	var timeout net.Error
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) ||
		errors.As(err, &timeout) && timeout.Timeout()
}

// clientError wraps an error reading the request body.
type clientError struct{ err error }

func (e *clientError) Error() string { return "read request body: " + e.err.Error() }

func (e *clientError) Unwrap() error { return e.err }

// failure returns the client-side upload failure. It returns nil if the upload is still running, succeeded,
// or failed at the backend, or if the client stopped because of an error response.
func (u *upload) failure() *Failure {
	if u.result.rejected() || u.running && !u.poll() {
		return nil
	}
	err := u.outcome.client
	switch {
	case err == nil:
		return nil
	case errors.Is(err, errPanic):
		return internalError(err)
	}
	f := &Failure{Class: ClassClient, Status: http.StatusBadRequest,
		Message: "The body of the request could not be read.", Err: err}
	var reason http1.Reason
	switch {
	case errors.As(err, &reason):
		u.telemetry.Meter.Rejected(meter.Client, int(reason))
		f.Status = reason.Status()
		if reason == http1.BodyTooLong {
			f.Message = tooLong
		}
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		f.Status = 0
	}
	return f
}

// RejectReasons returns the names of the reasons for rejecting an HTTP message, in the order in which package
// meter indexes them.
func RejectReasons() []string {
	reasons := make([]string, http1.NumReasons)
	for i := range reasons {
		reasons[i] = http1.Reason(i).String()
	}
	return reasons
}

// HeadFailure returns the Failure for an error in writing a message head.
func HeadFailure(err error) *Failure {
	if errors.Is(err, filter.ErrTooLong) {
		return refused(http.StatusRequestHeaderFieldsTooLarge, filter.TooLongMessage, err)
	}
	return internalError(err)
}

// errorText formats an error for operators, or returns "" for nil. It replaces package net's "raw-read tcp A->B: i/o
// timeout" with the peer and the cause.
func errorText(err error) string {
	if err == nil {
		return ""
	}
	text := err.Error()
	var op *net.OpError
	if errors.As(err, &op) && op.Addr != nil {
		if verb := verbs[op.Op]; verb != "" {
			text = strings.Replace(text, op.Error(), verb+" "+op.Addr.String()+": "+socketCause(op), 1)
		}
	}
	return strings.ReplaceAll(text, "i/o timeout", timedOut)
}

const timedOut = "timed out"

var verbs = map[string]string{"read": "reading from", "raw-read": "reading from", "write": "writing to",
	"raw-write": "writing to"}

func socketCause(op *net.OpError) string {
	switch {
	case op.Timeout():
		return timedOut
	case errors.Is(op, net.ErrClosed):
		return "connection closed by this node"
	case errors.Is(op, syscall.ECONNRESET), errors.Is(op, syscall.EPIPE):
		return "connection closed by peer"
	}
	return op.Err.Error()
}

// fail sends an error response unless a response has already started, and records the failure.
func (x *Exchange) fail(f *Failure) {
	x.leaveLoop() // logging may block
	if x.result.headSent {
		f.Status = 0
		if x.isCall() && x.result.grpcStatus == 0 && (f.Class != ClassClient || errors.Is(f.Err, http1.BodyTooLong)) {
			x.result.grpcStatus = x.lateStatus(x.Watch, f)
		}
	}
	x.record.recordFailure(f)
	x.RequestEnd.Store(deadline.Never) // otherwise the next sweep would interrupt the error response too
	if f.Status != 0 {
		if err := x.sendError(f); err != nil {
			f.Err, f.Status = errors.Join(f.Err, err), 0
		}
	}
	if f == x.backend.attempt.aborted {
		f.Status = x.result.status // the response is complete
	}
	x.record.countFailure(f)
}

// sendError sends the failure's message and the request ID, in the format of the client's protocol.
func (x *Exchange) sendError(f *Failure) error {
	r := x.ctx.Reject(f.Status, f.Message, f.Err)
	h := &r.Header
	h.Buf = append(h.Buf, f.header...)
	var mediaType string
	var sent int // status on the wire; usually 200 for a failed call
	if x.ctx.Call = x.isCall(); x.ctx.Call {
		sent, mediaType = x.formatCallError(r)
	} else {
		accept := cmp.Or(x.accept, errorpage.Accept(&x.Request))
		sent = r.Status
		mediaType, r.Body = errorpage.Default(accept, r.Status, r.Message, string(x.client.RequestID))
		r.Links = f.links
		r.Body = errorpage.AddLinks(mediaType, r.Body, r.Links)
	}
	h.AddContentType(mediaType)
	h.Add("Cache-Control", "no-store")
	h.Add("X-Content-Type-Options", "nosniff")
	h.AddBytes("X-Request-ID", x.client.RequestID)
	if r.Status == http.StatusServiceUnavailable && !h.Has("retry-after") {
		h.AddRetryAfter(time.Second)
	}
	if f := x.filterResponse(r); f != nil {
		return f.Err
	}
	err := x.downstream.SendLocalResponse(sent, h.Buf, r.Body)
	x.result.status = r.Status // for logs and metrics
	return err
}

// formatCallError turns r into a gRPC, gRPC-Web or Connect error. It returns the HTTP status to send.
func (x *Exchange) formatCallError(r *filter.Response) (status int, mediaType string) {
	message := r.Message + " (request " + string(x.client.RequestID) + ")"
	x.result.grpcStatus = grpcStatusOf(r.Status)
	if x.webCall == grpcweb.None {
		if x.callExpired(x.Watch) {
			x.result.grpcStatus = statusDeadlineExceeded // the client reports this status anyway
		}
		r.Header.Add("Grpc-Status", strconv.Itoa(x.result.grpcStatus))
		r.Header.Add("Grpc-Message", message)
		return http.StatusOK, grpcType
	}
	// The backend may have detected the call's expired deadline before the node did.
	if r.Status == http.StatusGatewayTimeout && x.grpcTimeout() > 0 || r.Status > 500 && x.callExpired(x.Watch) {
		r.Status, x.result.grpcStatus = http.StatusGatewayTimeout, statusDeadlineExceeded
	}
	if r.Status == http.StatusMethodNotAllowed { // see checkWebCall
		r.Header.Add("Allow", "POST")
	}
	status, mediaType, r.Body = grpcweb.ErrorResponse(&x.Request, x.webCall, r.Status, x.result.grpcStatus, message)
	return status, mediaType
}
