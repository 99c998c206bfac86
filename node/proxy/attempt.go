package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"time"

	"github.com/pyserve/pyserve/node/pausable"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/grpcweb"
	"github.com/pyserve/pyserve/node/wire/http1"
	"github.com/pyserve/pyserve/node/wire/http2"
)

// maxInterims is the maximum number of 1xx responses per request.
const maxInterims = 64

var errTooManyInterims = errors.New("too many 1xx responses")

// send forwards the request, retrying until an attempt succeeds or the failure is not retryable. On success,
// fw.response holds the final response head, and the body is read from fw.attempt.conn.
func (fw *forwarder) send() *Failure {
	b := fw.loginBackend()
	if b == nil {
		var f *Failure
		if b, f = fw.selectFirst(); f != nil {
			return f
		}
	}
	// Count the request only after selection, so that rejected requests (the majority under overload) do not
	// increase the retry budget.
	if p := fw.req.route.retries; p != nil {
		at := fw.req.begun
		if fw.selection.Pool.HasCircuitBreaker() { // the request may have waited for a permit
			at = time.Now()
		}
		p.AddRequest(fw.client.shard, at)
	}
	for {
		if f := fw.req.enterPart(fw.selection.PartIndex()); f != nil {
			return fw.giveUp(f)
		}
		f := fw.tryBackend(b)
		b = fw.attempt.backend
		target := fw.selection.Target
		if f != nil {
			fw.recordAttempt(b, f)
		}
		if other := fw.otherVersion(f); other != nil {
			b = other
			continue
		}
		next := fw.nextBackend(f)
		if next == nil {
			fw.selection.Cancel(target)
			if f != nil {
				return fw.giveUp(f)
			}
			return nil
		}
		if f == nil {
			fw.recordAttempt(b, nil)
		}
		fw.closeBackend()
		if fw.attempt.delay > 0 {
			var interrupted *Failure
			if next, interrupted = fw.backOff(); interrupted != nil {
				return fw.giveUp(interrupted)
			}
		}
		fw.telemetry.counts(fw.req.route).Retried(fw.client.shard)
		fw.logRetry(b, next, f)
		b = next
	}
}

// giveUp ends the attempts with the failure f, which it returns.
func (fw *forwarder) giveUp(f *Failure) *Failure {
	fw.upload.to.leaving = false
	fw.closeBackend()
	fw.upload.end(nil) // the upload may be waiting for the next attempt
	return f
}

func (fw *forwarder) logRetry(failed, next *upstream.Backend, f *Failure) {
	if !fw.telemetry.Logger.Enabled(context.Background(), slog.LevelDebug) {
		return
	}
	fw.client.leaveLoop()
	about := []any{"route", fw.req.route.name, "request_id", string(fw.req.client.RequestID), "failed", failed.Address(),
		"backend", next.Address()}
	if f != nil {
		about = append(about, "error", errorText(f.Err))
	} else {
		about = append(about, "status", fw.response.Status)
	}
	fw.telemetry.Logger.Debug("retrying request", about...)
}

// tryBackend makes one attempt: it sends the request to b and reads the response head.
func (fw *forwarder) tryBackend(b *upstream.Backend) *Failure {
	fw.reportEnd(nil) // report the response that this attempt replaces, if any
	fw.selection.Attempt(b)
	fw.beginAttempt()
	var begun time.Time
	if fw.selection.Pool.MeasuresLatency() {
		begun = time.Now()
	}
	f := fw.sendOnce(b)
	if fw.req.synthetic {
		return f
	}
	fw.reportAttempt(fw.attempt.backend, f)
	if !begun.IsZero() && fw.attempt.backend == b { // after a fallback, the time includes another endpoint's stall
		fw.reportLatency(b, time.Since(begun), f)
	}
	return f
}

// reportLatency reports the backend's response header latency to the pool, unless the measurement includes the
// client's upload.
func (fw *forwarder) reportLatency(b *upstream.Backend, took time.Duration, f *Failure) {
	switch {
	case f == nil && !fw.upload.started:
		fw.selection.Pool.ObserveLatency(b, took, false)
	case f != nil && f.Class == ClassUpstreamBefore:
		if fw.upload.started {
			took = 0
		}
		fw.selection.Pool.ObserveLatency(b, took, true)
	}
}

// sendOnce is like tryBackend, but does not report to the pool. It does not close the connection of a failed
// attempt. If an idle connection turns out to be closed and the request is safe to retry, it is resent once
// on a new connection, without counting a backend failure.
func (fw *forwarder) sendOnce(b *upstream.Backend) *Failure {
	fw.attempt.number++
	fw.attempt.backend = b
	if fw.req.ctx.Trace != nil {
		fw.req.ctx.Trace.BeginAttempt()
	}
	if fw.req.Request.Framing == http1.Chunked && !fw.upload.to.leaving && b.Version() != upstream.HTTP11 &&
		fw.protocol(b) != upstream.HTTP2 {
		if f := fw.replaceChunks(b); f != nil {
			return f
		}
	}
	kept := true
	for {
		f := fw.connect(b, kept)
		if f != nil {
			if f = fw.repeatDeclined(f); f == nil {
				continue
			}
			return f
		}
		b = fw.attempt.backend
		stale := fw.attempt.conn.Reused()
		f = fw.sendRequest()
		if f != errStaleConn && !fw.req.synthetic {
			b.CountRequest()
		}
		if f == nil {
			return nil
		}
		if f == errStaleConn {
			fw.closeBackend()
			continue // retry on another idle connection or a new one
		}
		if errors.Is(f.Err, http2.ErrNeedsHTTP1) && fw.changeToHTTP1(f) {
			continue
		}
		if f = fw.repeatDeclined(f); f == nil {
			continue
		}
		late := !errors.Is(f.Err, http2.ErrDeclined) && fw.closedWhileIdle(f) && (stale || errors.Is(f.Err, http2.ErrRetired))
		if f.Class == ClassUpstreamBefore && !late && !fw.req.synthetic {
			b.CountFailure()
		}
		if !late || !kept || !idempotent(fw.req.Request.Method) && !f.refused || fw.req.route.retries.ForbidsRetries() {
			return f
		}
		fw.closeBackend()
		kept = false
	}
}

// closedWhileIdle reports whether a failure suggests that the backend closed the connection while it was idle.
func (fw *forwarder) closedWhileIdle(f *Failure) bool {
	return f.Class == ClassUpstreamBefore && !f.responded && !f.timeout && !fw.upload.started && fw.attempt.interims == 0
}

// errStaleConn means that the backend closed an idle connection, or sent data such as a 408 that would be mistaken
// for this request's response. Nothing was sent.
var errStaleConn = &Failure{Class: ClassUpstreamBefore, unsent: true}

// connect reuses an idle backend connection or opens a new connection. sendRequest checks whether an idle
// connection is still usable. Opening a new connection may change fw.attempt.backend.
func (fw *forwarder) connect(b *upstream.Backend, kept bool) *Failure {
	if c := fw.login.conn; c != nil {
		fw.login.conn = nil
		f := fw.use(c)
		fw.attempt.private = true
		return f
	}
	as, protocol := fw.translate.tlsIdentity(b), fw.protocol(b)
	as.ProxyHeader = fw.proxyHeader(b)
	if protocol != upstream.HTTP1 {
		fw.client.leaveLoop()
		if c := b.TakeStream(fw.req.route.keepAlive, as); c != nil {
			return fw.use(c)
		}
	}
	if protocol != upstream.HTTP2 && kept && fw.req.route.keepAlive != noKeepAlive {
		if c := b.TakeAs(fw.req.route.keepAlive, as, fw.client.Task.Home()); c != nil {
			return fw.use(c)
		}
	}
	if f := fw.claims.claimRequest(protocol == upstream.HTTP2); f != nil {
		return f
	}
	ctx, cancel := pausable.WithTimeout(context.Background(), connectTimeout(fw.req.route))
	defer cancel()
	if fw.req.synthetic {
		ctx = upstream.Unobserved(ctx)
	}
	fw.client.Dialing.Store(&cancel)
	defer fw.client.Dialing.Store(nil)
	if !fw.client.arm(deadline.PhaseResponse, deadline.Never) {
		return fw.dialFailure(context.Canceled)
	}
	open := (*upstream.Backend).OpenAs
	switch protocol {
	case upstream.HTTP2:
		open = (*upstream.Backend).OpenStream
	case upstream.Negotiated:
		open = (*upstream.Backend).OpenNegotiated
	}
	var c *upstream.Conn
	var err error
	fw.client.offload(func() { c, err = fw.selection.Open(ctx, open, as) })
	if err != nil {
		return fw.dialFailure(err)
	}
	fw.attempt.backend = c.Backend()
	return fw.use(c)
}

// use sets c as the current attempt's backend connection.
func (fw *forwarder) use(c *upstream.Conn) *Failure {
	if s, ok := c.Conn.(*http2.Conn); ok {
		s.ChargeTo(fw.claims.owner())
		if s.Concurrency() > freeStreams {
			if f := fw.claims.claimRequest(true); f != nil {
				c.Close()
				return f
			}
		}
	}
	if fw.req.webCall != grpcweb.None && c.IsStream() {
		fw.attempt.web = grpcweb.NewConn(c.Conn, fw.req.webCall)
		fw.attempt.web.MayHold = fw.claims.holdWebMessage
		if fw.req.route.rules.ResponseHeaders != nil || fw.req.part != nil {
			fw.attempt.web.Edited = fw.req.editsResponseHeader
		}
		c.Conn = fw.attempt.web
	}
	if c.Plain() == nil {
		fw.client.leaveLoop()
	}
	c.Plain().Bind(fw.client.Task)
	fw.attempt.conn, fw.attempt.private = c, false
	fw.client.BackendConn.Store(c)
	if !fw.client.arm(deadline.PhaseResponse, fw.within(fw.req.route.timeouts.Idle)) {
		fw.closeBackend()
		return fw.dialFailure(context.Canceled)
	}
	return nil
}

// closeBackend closes the attempt's connection and stops the upload.
func (fw *forwarder) closeBackend() {
	if fw.attempt.conn == nil {
		return
	}
	fw.client.BackendConn.Store(nil)
	fw.attempt.conn.Plain().Unbind()
	fw.attempt.conn.Close()
	if !fw.upload.to.leaving {
		fw.upload.end(fw.attempt.conn)
	}
	fw.attempt.conn = nil
}

// endBackend returns the backend connection to the pool, or closes it if fine is false or the connection cannot
// be reused.
func (fw *forwarder) endBackend(fine bool) {
	if fw.attempt.conn == nil {
		return
	}
	// Clear BackendConn before disarming the timer: the sweeper must not interrupt a connection that is back in
	// the pool.
	fw.client.BackendConn.Store(nil)
	clear := fw.client.arm(deadline.PhaseNone, 0)
	if !fine || !clear || !fw.response.KeepAlive || !fw.in.Body.Done() || !fw.in.Empty() || !fw.upload.outcome.complete {
		fw.closeBackend()
		return
	}
	fw.attempt.conn.Plain().Unbind()
	switch {
	case fw.attempt.conn.IsStream():
		fw.attempt.conn.Keep(fw.attempt.keepAlive)
	case fw.attempt.private:
		fw.login.keep(&fw.attempt)
	case fw.attempt.keepAlive == noKeepAlive:
		fw.attempt.conn.Close()
	default:
		fw.attempt.conn.Keep(fw.attempt.keepAlive)
	}
	fw.attempt.conn = nil
}

// readResponse reads the final response head, forwarding any preceding 1xx responses.
func (fw *forwarder) readResponse() *Failure {
	for {
		if err := fw.in.ReadHead(fw.attempt.conn, &fw.response, fw.req.Request.Method); err != nil {
			return fw.readFailed(err, fw.in.Received())
		}
		if !fw.response.Interim() {
			break
		}
		if f := fw.forwardInterim(); f != nil {
			return f
		}
	}
	if fw.response.Status == http.StatusSwitchingProtocols && !fw.req.ctx.Target.Upgrade {
		return fw.attemptFailure(errUnexpectedSwitch, true)
	}
	if f := fw.checkVersion(); f != nil {
		return f
	}
	if fw.telemetry.accessLog != nil {
		fw.result.upstreamTook = time.Since(fw.req.begun)
	}
	fw.decideReuse()
	return nil
}

// decideReuse decides whether and for how long the connection can be reused after this response.
func (fw *forwarder) decideReuse() {
	fw.attempt.keepAlive = fw.req.route.keepAlive
	if fw.attempt.keepAlive == 0 && fw.attempt.backend.ProxyProtocol() != 0 {
		fw.attempt.keepAlive = clientKeepAlive
	}
	if fw.response.Has(http1.KeepAlive) {
		idle, more := fw.backendKeepAlive()
		if idle > 0 && (fw.attempt.keepAlive == 0 && idle < time.Minute || idle < fw.attempt.keepAlive) {
			fw.attempt.keepAlive = idle
		}
		fw.response.KeepAlive = fw.response.KeepAlive && more
	}
	if fw.req.Request.Has(http1.Authorization) || fw.response.Has(http1.WWWAuthenticate) ||
		fw.response.Has(http1.ProxyAuthenticate) {
		fw.attempt.private = fw.attempt.private || isLogin(&fw.req.Request, &fw.response)
		fw.login.reserve(&fw.attempt)
	}
}

var errUnexpectedSwitch = fmt.Errorf("unsolicited status 101: %w", http1.BadStatus)

// readFailed classifies an error reading the response head.
func (fw *forwarder) readFailed(err error, began bool) *Failure {
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return fw.attemptFailure(fmt.Errorf("read response: %w", err), began)
}

// forwardInterim forwards a 1xx response (RFC 9110 section 15.2), except to HTTP/1.0 clients.
func (fw *forwarder) forwardInterim() *Failure {
	if fw.attempt.interims++; fw.attempt.interims > maxInterims {
		return fw.attemptFailure(errTooManyInterims, true)
	}
	fw.attempt.backend.Responded()
	if fw.req.Request.Minor == 0 {
		return nil
	}
	a := &fw.response
	fw.out = fw.translate.appendResponseHeader(fw.out[:0], a, fw.attempt.backend)
	if err := fw.client.downstream.SendInterim(a.Status, a.ReasonPhrase(), fw.out); err != nil {
		if f := fw.upload.interruption(err); f != nil {
			return f
		}
		return &Failure{Class: ClassClient, Err: fmt.Errorf("forward 1xx response: %w", err)}
	}
	return nil
}

// buildHead builds the request head for the backend b in fw.out.
func (fw *forwarder) buildHead(b *upstream.Backend) error {
	out, err := fw.translate.appendRequestHead(fw.out[:0], b, fw.client.downstream.Version())
	if err == nil {
		fw.out = out
	}
	return err
}

// sendRequest writes the request and reads the final response head.
func (fw *forwarder) sendRequest() *Failure {
	fw.in.Reset()
	if err := fw.buildHead(fw.attempt.conn.Backend()); err != nil {
		return HeadFailure(err)
	}
	separate, complete, f := fw.appendBufferedBody()
	if !idempotent(fw.req.Request.Method) {
		// Write immediately: the backend may close an idle connection between the liveness check and a batched
		// write, and a non-idempotent request cannot be resent.
		fw.attempt.conn.SkipBatch()
	}
	switch {
	case f != nil:
		return f
	case !fw.attempt.conn.Reused():
	case complete && separate == nil && fw.attempt.conn.CanRoundTrip():
		return fw.sendAtOnce()
	case !fw.attempt.conn.Alive():
		return errStaleConn
	}
	if separate != nil {
		return fw.sendSeparately(separate)
	}
	return fw.writeThenRead(fw.out, complete)
}

// sendSeparately sends fw.out and the rest of the request in two writes that share packets.
func (fw *forwarder) sendSeparately(rest []byte) *Failure {
	if _, err := fw.attempt.conn.Plain().WriteMore(fw.out); err != nil {
		return fw.writeFailed(err)
	}
	return fw.writeThenRead(rest, true)
}

// sendAtOnce sends the whole request over a reused connection, in a single write.
func (fw *forwarder) sendAtOnce() *Failure {
	if !fw.client.arm(deadline.PhaseResponse, fw.within(fw.req.responseHeaderTimeout())) {
		return fw.attemptFailure(context.Canceled, false)
	}
	fw.upload.outcome = uploadOutcome{complete: true}
	quiet, wrote, n, err := fw.attempt.conn.RoundTrip(fw.out, fw.in.Free())
	fw.in.Commit(n)
	switch {
	case !quiet:
		return errStaleConn
	case n > 0:
		return fw.readResponse()
	case wrote == len(fw.out):
		return fw.readFailed(err, false)
	case err != nil:
		return fw.writeFailed(err)
	}
	if !fw.client.arm(deadline.PhaseResponse, fw.within(fw.req.route.timeouts.Idle)) { // the backend is reading slowly
		return fw.attemptFailure(context.Canceled, false)
	}
	return fw.writeThenRead(fw.out[wrote:], true)
}

// writeThenRead writes out, starts the upload if the body is incomplete, and reads the response.
func (fw *forwarder) writeThenRead(out []byte, complete bool) *Failure {
	if _, err := fw.attempt.conn.Write(out); err != nil {
		return fw.writeFailed(err)
	}
	if fw.upload.to.leaving {
		if f := fw.moveUpload(); f != nil {
			return f
		}
		return fw.readResponse()
	}
	if !complete {
		fw.upload.keepForRetry(fw.out[len(fw.out)-int(fw.upload.received):], fw.attempt.conn.IsStream(), fw.mirrored != 0)
		if f := fw.startUpload(); f != nil {
			return f
		}
		return fw.readResponse()
	}
	fw.upload.outcome = uploadOutcome{complete: true}
	if !fw.client.arm(deadline.PhaseResponse, fw.within(fw.req.responseHeaderTimeout())) {
		return fw.attemptFailure(context.Canceled, false)
	}
	return fw.readResponse()
}

// writeFailed reads the response after a failed write, since the backend may have responded (with 413, for
// example) before closing the connection.
func (fw *forwarder) writeFailed(err error) *Failure {
	if f := fw.upload.interruption(err); f != nil {
		return f
	}
	fw.upload.outcome = uploadOutcome{backend: fmt.Errorf("send request: %w", err)}
	return fw.readResponse()
}

// minSeparateWrite is the minimum body size, in bytes, for which a second write is cheaper than a copy.
const minSeparateWrite = 24 << 10

// appendBufferedBody appends the buffered body bytes to the head, and reports whether the body is complete. If
// the body ends with a large piece, that piece is returned as separate instead of being copied.
func (fw *forwarder) appendBufferedBody() (separate []byte, complete bool, f *Failure) {
	if fw.upload.to.leaving {
		return nil, false, nil
	}
	fw.upload.received, fw.upload.outcome = 0, uploadOutcome{} // discard any earlier attempt's state
	if fw.upload.kept.whole.Load() {
		if len(fw.upload.kept.wire) > maxKept { // leave it to the upload goroutine, since the backend may respond early
			return nil, false, nil
		}
		fw.out, fw.upload.received = append(fw.out, fw.upload.kept.wire...), int64(len(fw.upload.kept.wire))
		return nil, true, nil
	}
	fw.client.downstream.Rewind(false)
	done := fw.req.Request.Framing == http1.None
	for !done {
		wire, last, err := fw.client.downstream.Buffered()
		if err != nil {
			fw.upload.outcome = uploadOutcome{client: &clientError{err}}
			return nil, false, fw.upload.failure()
		}
		if len(wire) == 0 && !last {
			break
		}
		fw.upload.received += int64(len(wire))
		if last && len(wire) >= minSeparateWrite && fw.attempt.conn.Plain() != nil {
			return wire, true, nil
		}
		fw.out = append(fw.out, wire...)
		done = last
	}
	return nil, done, nil
}
