package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"time"

	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/grpcweb"
	"github.com/pyserve/pyserve/node/wire/http1"
	"github.com/pyserve/pyserve/node/wire/http2"
)

// maxInterims limits the 1xx responses for one request.
const maxInterims = 64

var errTooManyInterims = errors.New("too many 1xx responses")

// send makes attempts until one succeeds or must not be repeated. Afterwards x.Response has the head of the final response, and
// x.attempt.conn is the connection with its body.
func (x *Exchange) send() *Failure {
	b := x.loginBackend()
	if b == nil {
		var f *Failure
		if b, f = x.selectFirst(); f != nil {
			return f
		}
	}
	if p := x.route.retries; p != nil { // rejected requests must not add to the budget: under overload, they are the most
		at := x.result.begun
		if x.selection.Pool.HasCircuitBreaker() { // the request may have waited for a permit
			at = time.Now()
		}
		p.AddRequest(x.shard, at)
	}
	for {
		f := x.tryBackend(b)
		target := x.selection.Target
		if f != nil {
			x.recordAttempt(b, f)
		}
		next := x.nextBackend(f)
		if next == nil {
			x.selection.Cancel(target)
			if f != nil {
				x.upload.to.leaving = false
				x.closeBackend()
				x.upload.end(nil) // it may have waited for this attempt
			}
			return f
		}
		if f == nil {
			x.recordAttempt(b, nil)
		}
		x.closeBackend()
		x.counts().Retried(x.shard)
		x.logRetry(b, next, f)
		b = next
	}
}

func (x *Exchange) logRetry(failed, next *upstream.Backend, f *Failure) {
	if !x.Logger.Enabled(context.Background(), slog.LevelDebug) {
		return
	}
	about := []any{"route", x.route.name, "request_id", string(x.client.RequestID), "failed", failed.Address(), "backend", next.Address()}
	if f != nil {
		about = append(about, "error", errorText(f.Err))
	} else {
		about = append(about, "status", x.Response.Status)
	}
	x.Logger.Debug("retrying request", about...)
}

// tryBackend makes an attempt: it sends the request to b and reads the head of the response.
func (x *Exchange) tryBackend(b *upstream.Backend) *Failure {
	x.reportEnd(nil) // a response that is dropped for this attempt
	x.selection.Attempt(b)
	x.beginAttempt()
	var begun time.Time
	if x.selection.Pool.MeasuresLatency() {
		begun = time.Now()
	}
	f := x.sendOnce(b)
	x.reportAttempt(b, f)
	if !begun.IsZero() {
		x.reportLatency(b, time.Since(begun), f)
	}
	return f
}

// reportLatency reports to the pool how long the head of the response took. The time that the client took to send its body is not
// the backend's latency.
func (x *Exchange) reportLatency(b *upstream.Backend, took time.Duration, f *Failure) {
	switch {
	case f == nil && !x.upload.started:
		x.selection.Pool.ObserveLatency(b, took, false)
	case f != nil && f.Class == ClassUpstreamBefore:
		if x.upload.started {
			took = 0
		}
		x.selection.Pool.ObserveLatency(b, took, true)
	}
}

// sendOnce is tryBackend without the reports to the pool. It leaves the connection of a failed attempt as it is. An idle connection
// that turns out to be closed is replaced once by a new one, if the request may be repeated: that the backend has closed it says
// nothing about its health.
func (x *Exchange) sendOnce(b *upstream.Backend) *Failure {
	x.attempt.number++
	x.attempt.backend = b
	if x.trace != nil {
		x.trace.BeginAttempt()
	}
	if x.Request.Framing == http1.Chunked && !x.upload.to.leaving && b.Version() != upstream.HTTP11 && x.protocol(b) != upstream.HTTP2 {
		if f := x.replaceChunks(b); f != nil {
			return f
		}
	}
	kept := true
	for {
		f := x.connect(b, kept)
		if f != nil {
			if f = x.repeatDeclined(f); f == nil {
				continue
			}
			return f
		}
		stale := x.attempt.conn.Reused()
		f = x.sendRequest()
		if f != errStaleConn {
			b.CountRequest()
		}
		if f == nil {
			return nil
		}
		if f == errStaleConn {
			x.closeBackend()
			continue // with another idle connection, or a new one
		}
		if errors.Is(f.Err, http2.ErrNeedsHTTP1) && x.changeToHTTP1(f) {
			continue
		}
		if f = x.repeatDeclined(f); f == nil {
			continue
		}
		late := !errors.Is(f.Err, http2.ErrDeclined) && x.closedWhileIdle(f) && (stale || errors.Is(f.Err, http2.ErrRetired))
		if f.Class == ClassUpstreamBefore && !late {
			b.CountFailure()
		}
		if !late || !kept || !idempotent(x.Request.Method) && !f.refused || x.route.retries.Forbids() {
			return f
		}
		x.closeBackend()
		kept = false
	}
}

// closedWhileIdle reports whether a failure looks like that of a connection which the backend closed while it was idle.
func (x *Exchange) closedWhileIdle(f *Failure) bool {
	return f.Class == ClassUpstreamBefore && !f.responded && !f.timeout && !x.upload.started && x.attempt.interims == 0
}

// errStaleConn means that the backend has closed an idle connection or sent something on it, such as a 408. That would be read as
// the response to this request. Nothing was sent.
var errStaleConn = &Failure{Class: ClassUpstreamBefore, unsent: true}

// connect takes an idle connection or opens one. sendRequest checks whether an idle connection is still usable.
func (x *Exchange) connect(b *upstream.Backend, kept bool) *Failure {
	if c := x.login.conn; c != nil {
		x.login.conn = nil
		f := x.use(c)
		x.attempt.private = true
		return f
	}
	as, protocol := x.tlsIdentity(b), x.protocol(b)
	if protocol != upstream.HTTP1 {
		if c := b.TakeStream(x.route.keepAlive, as); c != nil {
			return x.use(c)
		}
	}
	if protocol != upstream.HTTP2 && kept && x.route.keepAlive != notKept {
		if c := b.TakeAs(x.route.keepAlive, as); c != nil {
			return x.use(c)
		}
	}
	if f := x.claimRequest(protocol == upstream.HTTP2); f != nil {
		return f
	}
	ctx, cancel := context.WithTimeout(context.Background(), connectTimeout(x.route))
	defer cancel()
	x.Dialing.Store(&cancel)
	defer x.Dialing.Store(nil)
	if !x.Arm(&x.Timer, deadline.PhaseResponse, deadline.Never) {
		return x.dialFailure(context.Canceled)
	}
	open := b.OpenAs
	switch protocol {
	case upstream.HTTP2:
		open = b.OpenStream
	case upstream.Negotiated:
		open = b.OpenNegotiated
	}
	c, err := open(ctx, as)
	if err != nil {
		return x.dialFailure(err)
	}
	return x.use(c)
}

// use makes c the connection of the attempt.
func (x *Exchange) use(c *upstream.Conn) *Failure {
	if s, ok := c.Conn.(*http2.Conn); ok {
		s.ChargeTo(x.owner())
		if s.Concurrency() > freeStreams {
			if f := x.claimRequest(true); f != nil {
				c.Close()
				return f
			}
		}
	}
	if x.webCall != grpcweb.None && c.IsStream() {
		x.attempt.web = grpcweb.NewConn(c.Conn, x.webCall)
		x.attempt.web.MayHold = x.holdWebMessage
		c.Conn = x.attempt.web
	}
	x.attempt.conn, x.attempt.private = c, false
	x.BackendConn.Store(c)
	if !x.Arm(&x.Timer, deadline.PhaseResponse, x.within(x.route.timeouts.Idle)) {
		x.closeBackend()
		return x.dialFailure(context.Canceled)
	}
	return nil
}

// closeBackend closes the attempt's connection, and ends the upload.
func (x *Exchange) closeBackend() {
	if x.attempt.conn == nil {
		return
	}
	x.BackendConn.Store(nil)
	x.attempt.conn.Close()
	if !x.upload.to.leaving {
		x.upload.end(x.attempt.conn)
	}
	x.attempt.conn = nil
}

// endBackend returns the connection to the pool, or closes it if it cannot be reused.
func (x *Exchange) endBackend(fine bool) {
	if x.attempt.conn == nil {
		return
	}
	x.BackendConn.Store(nil) // before the timer is disarmed: the sweeper must not interrupt a connection that is back in the pool
	clear := x.Arm(&x.Timer, deadline.PhaseNone, 0)
	if !fine || !clear || !x.Response.KeepAlive || !x.FromBackend.Body.Done() || !x.FromBackend.Empty() || !x.upload.outcome.complete {
		x.closeBackend()
		return
	}
	switch {
	case x.attempt.conn.IsStream():
		x.attempt.conn.Keep(x.attempt.keepAlive)
	case x.attempt.private:
		x.keepLoginConn()
	case x.attempt.keepAlive == notKept:
		x.attempt.conn.Close()
	default:
		x.attempt.conn.Keep(x.attempt.keepAlive)
	}
	x.attempt.conn = nil
}

// sendRequest writes the request and reads the head of the final response.
func (x *Exchange) sendRequest() *Failure {
	x.FromBackend.Reset()
	if err := x.appendRequestHead(x.attempt.conn.Backend()); err != nil {
		return HeadFailure(err)
	}
	complete, f := x.appendBufferedBody()
	switch {
	case f != nil:
		return f
	case !x.attempt.conn.Reused():
	case complete && x.attempt.conn.CanRoundTrip():
		return x.sendAtOnce()
	case !x.attempt.conn.Alive():
		return errStaleConn
	}
	return x.writeThenRead(x.out, complete)
}

// sendAtOnce sends the whole request over a reused connection, in one write.
func (x *Exchange) sendAtOnce() *Failure {
	if !x.Arm(&x.Timer, deadline.PhaseResponse, x.within(x.responseHeaderTimeout())) {
		return x.AttemptFailure(context.Canceled, false)
	}
	x.upload.outcome = uploadOutcome{complete: true}
	quiet, wrote, n, err := x.attempt.conn.RoundTrip(x.out, x.FromBackend.Free())
	x.FromBackend.Commit(n)
	switch {
	case !quiet:
		return errStaleConn
	case n > 0:
		return x.readResponse()
	case wrote == len(x.out):
		return x.readFailed(err, false)
	case err != nil:
		return x.writeFailed(err)
	}
	if !x.Arm(&x.Timer, deadline.PhaseResponse, x.within(x.route.timeouts.Idle)) { // the backend reads slowly
		return x.AttemptFailure(context.Canceled, false)
	}
	return x.writeThenRead(x.out[wrote:], true)
}

// writeThenRead writes out, then starts the upload of an incomplete body, and reads the response.
func (x *Exchange) writeThenRead(out []byte, complete bool) *Failure {
	if _, err := x.attempt.conn.Write(out); err != nil {
		return x.writeFailed(err)
	}
	if x.upload.to.leaving {
		if f := x.moveUpload(); f != nil {
			return f
		}
		return x.readResponse()
	}
	if !complete {
		x.keepForRetry(x.out[len(x.out)-int(x.upload.received):])
		if f := x.startUpload(); f != nil {
			return f
		}
		return x.readResponse()
	}
	x.upload.outcome = uploadOutcome{complete: true}
	if !x.Arm(&x.Timer, deadline.PhaseResponse, x.within(x.responseHeaderTimeout())) {
		return x.AttemptFailure(context.Canceled, false)
	}
	return x.readResponse()
}

// writeFailed reads the response after a failed write: the backend may have responded before it closed, with 413 for example.
func (x *Exchange) writeFailed(err error) *Failure {
	if f := x.interruption(err); f != nil {
		return f
	}
	x.upload.outcome = uploadOutcome{backend: fmt.Errorf("send the request: %w", err)}
	return x.readResponse()
}

// appendBufferedBody appends the body bytes that are already read to the head. complete is whether that is the whole body.
func (x *Exchange) appendBufferedBody() (complete bool, f *Failure) {
	if x.upload.to.leaving {
		return false, nil
	}
	x.upload.received, x.upload.outcome = 0, uploadOutcome{} // of an earlier attempt
	if x.upload.kept.whole.Load() {
		if len(x.upload.kept.wire) > maxKept { // the upload sends it, since the backend may respond meanwhile
			return false, nil
		}
		x.out, x.upload.received = append(x.out, x.upload.kept.wire...), int64(len(x.upload.kept.wire))
		return true, nil
	}
	x.downstream.Rewind(false)
	done := x.Request.Framing == http1.None
	for !done {
		wire, last, err := x.downstream.Buffered()
		if err != nil {
			x.upload.outcome = uploadOutcome{client: &clientError{err}}
			return false, x.uploadFailure()
		}
		if len(wire) == 0 && !last {
			break
		}
		x.upload.received += int64(len(wire))
		x.out = append(x.out, wire...)
		done = last
	}
	return done, nil
}

// readResponse reads the head of the final response, and forwards the 1xx responses before it.
func (x *Exchange) readResponse() *Failure {
	for {
		if err := x.FromBackend.ReadHead(x.attempt.conn, &x.Response, x.Request.Method); err != nil {
			return x.readFailed(err, x.FromBackend.Received())
		}
		if !x.Response.Interim() {
			break
		}
		if f := x.forwardInterim(); f != nil {
			return f
		}
	}
	if x.Response.Status == http.StatusSwitchingProtocols && !x.target.upgrade {
		return x.AttemptFailure(errUnexpectedSwitch, true)
	}
	if f := x.checkVersion(); f != nil {
		return f
	}
	if x.accessLog != nil {
		x.result.upstreamTook = time.Since(x.result.begun)
	}
	x.decideReuse()
	return nil
}

// decideReuse decides whether and for how long the connection can be reused after this response.
func (x *Exchange) decideReuse() {
	x.attempt.keepAlive = x.route.keepAlive
	if x.Response.Has(http1.KeepAlive) {
		idle, more := x.backendKeepAlive()
		if idle > 0 && (x.attempt.keepAlive == 0 && idle < time.Minute || idle < x.attempt.keepAlive) {
			x.attempt.keepAlive = idle
		}
		x.Response.KeepAlive = x.Response.KeepAlive && more
	}
	if x.Request.Has(http1.Authorization) || x.Response.Has(http1.WWWAuthenticate) || x.Response.Has(http1.ProxyAuthenticate) {
		x.attempt.private = x.attempt.private || isLogin(&x.Request, &x.Response)
		x.reserveLogin()
	}
}

var errUnexpectedSwitch = fmt.Errorf("status 101 unasked: %w", http1.BadStatus)

// readFailed returns the failure of a response whose head could not be read.
func (x *Exchange) readFailed(err error, began bool) *Failure {
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return x.AttemptFailure(fmt.Errorf("read the response: %w", err), began)
}

// forwardInterim forwards a 1xx response (RFC 9110 section 15.2). HTTP/1.0 clients get none.
func (x *Exchange) forwardInterim() *Failure {
	if x.attempt.interims++; x.attempt.interims > maxInterims {
		return x.AttemptFailure(errTooManyInterims, true)
	}
	x.attempt.backend.Responded()
	if x.Request.Minor == 0 {
		return nil
	}
	if err := x.downstream.SendInterim(); err != nil {
		if f := x.interruption(err); f != nil {
			return f
		}
		return &Failure{Class: ClassClient, Err: fmt.Errorf("forward a 1xx response: %w", err)}
	}
	return nil
}
