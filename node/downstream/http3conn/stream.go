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

// stream is one request. It is the downstream of its exchange.
type stream struct {
	deadline.Watch
	server *Server
	conn   *conn
	quic   *quic.Stream
	life   lifetime
	r      *reader
	in     *input // nil until the head has come
	x      *multiplex.Exchange

	declared int64 // length of the body as the client has declared it, or requesthead.Unknown
	length   int64 // length of the body for the backend; requesthead.Unknown: it gets chunks
	received int64 // bytes of the body
	trailed  bool  // the trailers have come
	ended    bool  // the whole request has come
	// sendsLong is whether the client may send until the response ends, as with gRPC.
	sendsLong bool

	tunneled bool  // a tunnel owns the stream
	sent     int64 // bytes of the response's body
	whole    bool  // the response has begun, and no frame of it is incomplete
	delivers bool  // the backend gets the rest of the request's body after the response
}

// lifetime is the context of a stream. It ends when the client cancels the request or the connection ends, and not when the response is
// complete: the client may still be sending.
type lifetime struct {
	context.Context // of the stream
	connection      context.Context
	complete        atomic.Bool
}

func (l *lifetime) Err() error {
	if l.complete.Load() {
		return l.connection.Err()
	}
	return l.Context.Err()
}

// serveStream serves one request. It returns a connError if the connection must end.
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

// end releases what the stream has used. After a panic it resets the stream, so that other requests are not affected. It must be deferred directly.
func (t *stream) end() {
	cause := recover()
	t.server.Forget(&t.Watch)
	if cause != nil {
		t.server.Proxy.Logger.Error("panic while serving a request", "client", t.conn.common.Client.Peer, "panic", cause, "stack", string(debug.Stack()))
	}
	switch {
	case t.tunneled: // the tunnel continues to read
	case cause != nil: // the upload may still read
		t.abort(codeInternalError)
	default:
		t.server.releaseReader(t.r)
	}
}

// codeOf returns the code with which a stream ends after an error.
func codeOf(err error) quic.StreamErrorCode {
	switch {
	case errors.Is(err, io.EOF):
		return codeRequestIncomplete
	case errors.Is(err, requesthead.ErrMalformed):
		return codeMessageError
	}
	return codeRequestCancelled
}

// abort ends both directions of the stream.
func (t *stream) abort(code quic.StreamErrorCode) {
	t.quic.CancelRead(code)
	t.quic.CancelWrite(code)
}

// finish ends the stream after the request was handled. err is why it could not be handled.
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
	case t.delivers: // and the backend did not take it
		t.quic.CancelRead(codeInternalError)
	default:
		t.quic.CancelRead(codeNoError) // RFC 9114 section 4.1
	}
}

// complete ends the response. It can be called twice.
func (t *stream) complete() {
	t.life.complete.Store(true)
	t.quic.Close() // the error is that of a cancelled stream
}

// respondTimeout responds to a request whose head has not come in time.
func (t *stream) respondTimeout(err error) *proxy.Failure {
	t.quic.SetReadDeadline(time.Time{})
	t.Reset()
	t.Begin()
	return t.x.Reject(http.StatusRequestTimeout, "The request head timed out.", err, nil)
}

// handle handles the request. It returns the failure, or an error if the stream must be reset without a response.
func (t *stream) handle() (*proxy.Failure, error) {
	err := t.readBeginning()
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
	t.sendsLong = r.Has(http1.Trailer) || r.Has(http1.TE)
	return nil
}

func (t *stream) Version() string { return "3.0" }

func (t *stream) Received(forwarded int64) int64 { return min(forwarded, t.received) }
