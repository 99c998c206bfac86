package http3conn

import (
	"context"
	"errors"
	"io"
	"net/http"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"

	"github.com/pyserve/pyserve/node/downstream/multiplex"
	"github.com/pyserve/pyserve/node/downstream/requesthead"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// stream is the HTTP/3 stream of one request. It implements [proxy.Downstream] for the request's exchange.
type stream struct {
	deadline.Watch
	server *Server
	conn   *conn
	quic   *quic.Stream
	life   lifetime
	r      *reader
	in     *input // nil until the headers arrive
	x      *multiplex.Exchange

	declared int64 // the client's Content-Length, or requesthead.Unknown
	length   int64 // length sent to the backend; requesthead.Unknown if chunked
	received int64 // body bytes received
	trailed  bool  // trailers were received
	ended    bool  // the whole request was received
	// mayStream is set if the client may keep sending the request body until the response ends, as in gRPC.
	mayStream bool

	tunneled bool  // a tunnel owns the stream
	sent     int64 // response body bytes sent
	whole    bool  // the response has started and is at a frame boundary
	delivers bool  // the rest of the request body is forwarded after the response
}

// lifetime is a stream's context. It is done when the client cancels or the connection closes, but not when
// the response completes, since the client may still be sending.
type lifetime struct {
	context.Context // the stream's context
	connection      context.Context
	complete        atomic.Bool
}

func (l *lifetime) Err() error {
	if l.complete.Load() {
		return l.connection.Err()
	}
	return l.Context.Err()
}

// serveStream serves one request. It returns a connError if the connection must close.
func (s *Server) serveStream(c *conn, q *quic.Stream) error {
	t := &stream{server: s, conn: c, quic: q, r: s.readers.Get().(*reader), declared: requesthead.Unknown, length: requesthead.Unknown}
	t.r.frames.in.Reset(q)
	t.life.Context, t.life.connection = q.Context(), c.quic.Context()
	t.ClientConn, t.Stream = q, &t.life
	number := s.Numbers.Add(1)
	s.Watch(&t.Watch, number)
	defer t.end()
	head, _ := s.Proxy.ClientTimeouts()
	t.Timer.Set(deadline.PhaseHead, s.After(head))
	err := t.readHead()
	if _, broken := errors.AsType[*connError](err); broken {
		return err
	}
	if err != nil && t.Interrupted() != deadline.CauseTimeout {
		t.abort(codeOf(err))
		return nil
	}
	t.in = s.inputs.Get().(*input)
	t.x = &t.in.x
	t.x.Attach(&c.common, &t.Watch, t, number)
	var failure *proxy.Failure
	if err != nil {
		failure = t.respondTimeout(err)
	} else {
		failure, err = t.handle()
	}
	in := t.in
	if !t.tunneled {
		t.finish(failure, err)
	}
	s.releaseInput(in)
	return err
}

// end releases the stream's resources. After a panic it resets the stream, leaving other requests unaffected.
// It must be deferred directly.
func (t *stream) end() {
	cause := recover()
	t.server.Forget(&t.Watch)
	if cause != nil {
		t.server.Proxy.Logger.Error("panic while serving a request", "client", t.conn.common.Peer,
			"panic", cause, "stack", string(debug.Stack()))
	}
	switch {
	case t.tunneled: // the tunnel is still reading
	case cause != nil: // the upload may still be reading
		t.abort(codeInternalError)
	default:
		t.server.releaseReader(t.r)
	}
}

// codeOf returns the stream reset code for err.
func codeOf(err error) quic.StreamErrorCode {
	switch {
	case errors.Is(err, io.EOF):
		return codeRequestIncomplete
	case errors.Is(err, requesthead.ErrMalformed):
		return codeMessageError
	}
	return codeRequestCancelled
}

// abort resets both directions of the stream.
func (t *stream) abort(code quic.StreamErrorCode) {
	t.quic.CancelRead(code)
	t.quic.CancelWrite(code)
}

// finish closes the stream. err is non-nil if the request could not be handled, and failure is the proxy's
// failure, if any.
func (t *stream) finish(failure *proxy.Failure, err error) {
	switch {
	case err != nil:
		t.abort(codeOf(err))
		return
	case failure != nil && failure.Status == 0 && !t.endCall(): // the response is missing or incomplete
		t.abort(codeInternalError)
		return
	}
	t.complete()
	switch {
	case t.ended:
	case t.delivers: // the backend did not accept the rest
		t.quic.CancelRead(codeInternalError)
	default:
		t.quic.CancelRead(codeNoError) // RFC 9114 section 4.1
	}
}

// complete ends the response. It is idempotent.
func (t *stream) complete() {
	t.life.complete.Store(true)
	t.quic.Close() // fails only if the stream was canceled
}

// respondTimeout responds to a request whose headers timed out.
func (t *stream) respondTimeout(err error) *proxy.Failure {
	t.quic.SetReadDeadline(time.Time{})
	t.Reset()
	t.Begin()
	return t.x.Reject(http.StatusRequestTimeout, "The request head timed out.", err, nil)
}

// handle serves the request. It returns any failure, or an error if the stream must be reset without a
// response.
func (t *stream) handle() (*proxy.Failure, error) {
	err := t.readShortBody()
	if !t.Arm(&t.Timer, deadline.PhaseNone, 0) {
		return t.respondTimeout(err), nil
	}
	if err == nil {
		err = t.parse()
	}
	t.Begin()
	if f, ok := t.x.Serve(err); ok {
		return f, nil
	}
	return nil, err
}

func (t *stream) parse() error {
	length := int64(requesthead.Unknown)
	if t.ended && t.r.trailer.Count() == 0 {
		length = t.received
	}
	if err := t.x.Parse(&t.r.head, length); err != nil {
		return err
	}
	r := &t.x.Request
	if r.Framing == http1.Length {
		t.length = r.ContentLength
	}
	t.mayStream = r.Has(http1.Trailer) || r.Has(http1.TE)
	return nil
}

func (t *stream) Version() string { return "3.0" }

func (t *stream) Received(forwarded int64) int64 { return min(forwarded, t.received) }
