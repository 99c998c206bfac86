package proxy

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/proxy/retry"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/http1"
	"github.com/pyserve/pyserve/node/wire/http2"
)

// idempotent reports whether a request may be retried when its result is unknown (RFC 9110 section 9.2.2).
func idempotent(m http1.Method) bool {
	switch m {
	case http1.GET, http1.HEAD, http1.OPTIONS, http1.TRACE, http1.PUT, http1.DELETE:
		return true
	}
	return false
}

// nextBackend selects the backend for another attempt, or returns nil if the last attempt's result is final.
// f is that attempt's failure. If f is nil, fw.response holds a response that has not been sent to the
// client. If it sets fw.attempt.delay, the result is a placeholder; see backOff.
func (fw *forwarder) nextBackend(f *Failure) *upstream.Backend {
	if d := &fw.attempt.declines; d.failover {
		d.failover = false
		return fw.selection.Retry(true)
	}
	if fw.mayRedial(f) {
		if next := fw.selection.Retry(false); next != nil {
			if !fw.prepareRetry(f) {
				return nil
			}
			fw.attempt.declines.attempts++ // not counted as a retry
			return next
		}
	}
	p := fw.req.route.retries
	if f == nil && p == nil || f != nil && !mayFailOver(f) || !p.Allows(fw.attemptResult(f)) || !fw.canRepeat(f) {
		return nil
	}
	next, delay := fw.attempt.backend, p.Backoff()
	if delay == 0 {
		// If there is no other backend, retry the same backend, which may have restarted.
		if next = fw.selection.Retry(f == nil || !f.unsent || f.refused); next == nil {
			return nil
		}
	}
	// The budget protects backends from load, and a request that was never sent has caused none.
	if sent := f == nil || !f.unsent; sent && p != nil && !p.Acquire() {
		fw.telemetry.counts(fw.req.route).RetryDenied(fw.client.shard)
		return nil
	}
	if !fw.prepareRetry(f) {
		return nil
	}
	fw.attempt.delay = delay
	return next
}

// backOff waits before a retry, and then selects its backend, because backends may recover or be drained meanwhile.
// It fails if the request times out or the client disconnects.
func (fw *forwarder) backOff() (*upstream.Backend, *Failure) {
	if f := fw.claims.claimRequest(false); f != nil { // waiting requests can accumulate
		return nil, f
	}
	if !fw.client.pause(fw.attempt.delay, deadline.Never) {
		return nil, fw.dialFailure(context.Canceled)
	}
	fw.attempt.delay, fw.attempt.waited = 0, fw.attempt.waited+fw.attempt.delay
	return fw.selection.Retry(true), nil
}

// maxRedials is the maximum number of failed connection attempts per request that fail over to another endpoint
// without counting as a retry.
const maxRedials = 8

// mayRedial reports whether f is a dial failure after which another endpoint of the same backend may be tried.
// Trying the other addresses of a host name is part of connecting, so the retry policy does not apply.
func (fw *forwarder) mayRedial(f *Failure) bool {
	if f == nil || !f.unsent || !mayFailOver(f) {
		return false
	}
	_, dial := errors.AsType[*upstream.DialError](f.Err)
	untried := fw.attempt.number < len(fw.attempt.backend.Configured().Endpoints())
	return dial && untried && fw.attempt.number <= maxRedials && fw.canRepeat(f)
}

// mayFailOver reports whether another backend might succeed after f. Among local resource shortages, only
// address or port exhaustion depends on the destination.
func mayFailOver(f *Failure) bool {
	return f.Class == ClassUpstreamBefore || f.unsent && errors.Is(f.Err, syscall.EADDRNOTAVAIL)
}

// attemptResult describes the last attempt for the retry policy.
func (fw *forwarder) attemptResult(f *Failure) retry.Result {
	counted := fw.attempt.number - fw.attempt.declines.attempts
	r := retry.Result{Attempt: counted, Status: fw.response.Status, Idempotent: idempotent(fw.req.Request.Method)}
	if f == nil {
		fw.endWithoutMessage()
		if web := fw.attempt.web; web == nil || !web.HasMessage() {
			r.GRPCStatus = max(fw.grpcStatus(), 0)
		}
	} else {
		r.Status, r.Failed, r.Unsent, r.Responded, r.TimedOut = f.Status, true, f.unsent, f.responded, f.timeout
	}
	return r
}

// endWithoutMessage reads the trailers of a gRPC response that has no message, if they arrived with its header.
func (fw *forwarder) endWithoutMessage() {
	if fw.req.route.retries != nil && isGRPC(&fw.req.Request) && fw.client.downstream.Version() >= "2" &&
		bytes.HasPrefix(fw.in.Unread(), []byte("0\r\n")) {
		fw.in.Take(false) // the next call returns any error again
	}
}

// canRepeat reports whether the request can be resent: its deadline has not passed, and its body is complete
// or can be buffered in full (see prepareRetry). Without a retry policy, the body must have arrived with the
// head, unless the backend did not process the request.
func (fw *forwarder) canRepeat(f *Failure) bool {
	cause := fw.client.Interrupted()
	switch {
	case fw.attempt.interims > 0:
		return false
	case cause == deadline.CauseNone && fw.upload.canMove(f):
		return true
	case fw.req.route.retries == nil:
		return cause == deadline.CauseNone &&
			(!fw.upload.started || fw.upload.kept.buffered() || f != nil && f.unsent && fw.upload.kept.whole.Load())
	case cause != deadline.CauseNone && cause != deadline.CauseTimeout, fw.client.UploadTimer.Expired(),
		fw.client.clock.Now() >= fw.client.RequestEnd.Load():
		return false
	case !fw.upload.started, fw.upload.kept.buffered():
		return true
	case !fw.upload.running || f == nil && fw.req.Request.Framing != http1.Length: // closing the connection loses the response
		return fw.upload.kept.whole.Load()
	}
	return !fw.upload.kept.denied && fw.req.Request.ContentLength <= maxKept // ContentLength is -1 for a chunked body
}

// maxKept is the maximum wire size in bytes of a request body kept for a retry.
const maxKept = 64 << 10

// replayBody holds a request body for a retry. The upload goroutine owns it while it runs.
type replayBody struct {
	on     bool // the body is being kept
	denied bool // there was no memory to keep it
	wire   []byte
	whole  atomic.Bool // wire is the whole body
}

// buffered reports whether the whole body was read before the first attempt; see bufferBody.
func (k *replayBody) buffered() bool { return k.whole.Load() && !k.on }

// keep appends part of the body. It stops buffering if the body is too large.
func (k *replayBody) keep(wire []byte, done bool) {
	if !k.on {
		return
	}
	if len(k.wire)+len(wire) > maxKept {
		k.on, k.wire = false, nil
		return
	}
	k.wire = append(k.wire, wire...)
	k.whole.Store(done)
}

func (k *replayBody) reset() {
	if cap(k.wire) > ClientBufferSize {
		k.wire = nil
	}
	k.on, k.denied, k.wire = false, false, k.wire[:0]
	k.whole.Store(false)
}

// keepForRetry starts buffering the request body if the request may be retried or is mirrored. wire holds the
// first bytes of the body. toStream is set for an HTTP/2 backend. Such a backend can reject a request without
// processing it, so a request with any method may be retried.
func (u *upload) keepForRetry(wire []byte, toStream, mirrored bool) {
	if u.kept.whole.Load() {
		return
	}
	p := u.req.route.retries
	if !p.ForbidsRetries() && (p != nil && idempotent(u.req.Request.Method) || toStream) || mirrored {
		if n := u.req.Request.ContentLength; (n < 0 || n > shortBody) &&
			!u.claims.kept.Grow(u.claims.owner(), budget.Copies, maxKept) {
			u.kept.denied = true
			return
		}
		u.kept.on = true
		u.kept.keep(wire, false)
	}
}

// prepareRetry ends the attempt, waits until the whole body is buffered, and reports whether the request can be
// resent.
//
// It does not interrupt the upload, because the client sends its body only once. The upload and request timeouts
// still apply.
func (fw *forwarder) prepareRetry(f *Failure) bool {
	if fw.client.Interrupted() == deadline.CauseTimeout { // the attempt's timeout no longer matters
		fw.client.ClearCause()
		fw.client.Timer.Set(deadline.PhaseResponse, deadline.Never)
	}
	if fw.upload.to.leaving = fw.upload.canMove(f); fw.upload.to.leaving {
		fw.closeBackend()
		return true
	}
	if fw.upload.running {
		if !fw.client.arm(deadline.PhaseUpload, deadline.Never) {
			return false
		}
		if fw.attempt.conn != nil { // nil if the upload was waiting for an attempt that failed to connect
			fw.attempt.conn.Close()
		}
		fw.upload.wait()
	}
	if fw.client.Interrupted() != deadline.CauseNone || fw.upload.started && !fw.upload.kept.whole.Load() {
		return false
	}
	if f == nil {
		fw.discardResponse()
	}
	fw.closeBackend()
	return true
}

// changeToHTTP1 prepares to resend a request over HTTP/1.1 after the backend rejected it with HTTP_1_1_REQUIRED.
// It reports whether the request can be resent. gRPC calls cannot fall back to HTTP/1.1.
func (fw *forwarder) changeToHTTP1(f *Failure) bool {
	if !f.refused || fw.req.isCall() || !fw.canRepeat(f) || fw.upload.started && !fw.prepareRetry(f) {
		return false
	}
	fw.closeBackend()
	fw.attempt.needsHTTP1 = true
	return true
}

// discardResponse drops the response of an attempt. The connection is reused if the whole response was read.
func (fw *forwarder) discardResponse() {
	fw.in.Discard()
	fw.endBackend(true)
}

// within returns the attempt's deadline or now plus d, whichever is earlier. If d is 0, only the attempt's
// deadline applies.
func (fw *forwarder) within(d time.Duration) int64 {
	return min(fw.client.clock.After(d), fw.attempt.end)
}

// beginAttempt sets the attempt's overall deadline.
func (fw *forwarder) beginAttempt() {
	fw.attempt.end = fw.client.clock.After(fw.req.route.retries.Timeout())
}

// connectTimeout returns the timeout for opening a connection.
func connectTimeout(r *Route) time.Duration {
	if d := r.retries.Timeout(); d > 0 {
		return min(d, r.timeouts.Connect)
	}
	return r.timeouts.Connect
}

// A request declined by an HTTP/2 backend was not processed (RFC 9113 section 8.7), so it is resent
// regardless of method until the response header timeout expires. Resends count toward neither the retry
// policy's attempts nor its budget.

const (
	// The first immediateRepeats resends have no backoff. After that, the delay starts at about minBackoff
	// and doubles up to maxBackoff.
	immediateRepeats       = 2
	minBackoff, maxBackoff = 5 * time.Millisecond, time.Second
	// connectionsPerAttempt is the number of GOAWAYs tolerated from one backend before another is tried.
	connectionsPerAttempt = 4
)

// declines tracks how many times backends have declined a request.
type declines struct {
	count    int
	attempts int   // number of declined attempts
	until    int64 // deadline for resends, on the sweeper's clock
	failover bool  // the last attempt was declined, and the request is ready for the next backend
}

// repeatDeclined handles a sendOnce failure. It returns nil if the request should be resent to the same
// backend, and the attempt's failure otherwise.
func (fw *forwarder) repeatDeclined(f *Failure) *Failure {
	if !f.unsent || !errors.Is(f.Err, http2.ErrDeclined) || fw.req.route.retries.ForbidsRetries() || !fw.canRepeat(f) ||
		!fw.prepareRetry(f) {
		return f
	}
	d := &fw.attempt.declines
	if d.count++; d.count == 1 {
		d.until = fw.client.clock.After(fw.req.responseHeaderTimeout())
	}
	if d.count > immediateRepeats && !fw.client.pause(resendDelay(d.count-immediateRepeats), d.until) {
		return fw.dialFailure(f.Err)
	}
	fw.beginAttempt() // the per-try timeout applies to each resend and excludes the backoff
	// GOAWAY is routine and must not move a client to another backend. REFUSED_STREAM means overload.
	if errors.Is(f.Err, http2.ErrRetired) && d.count%connectionsPerAttempt != 0 {
		return nil
	}
	d.attempts++
	d.failover = true
	return f
}

// resendDelay returns the jittered delay before the nth delayed resend.
func resendDelay(n int) time.Duration {
	d := backoff.After(n, minBackoff, maxBackoff)
	return d/2 + rand.N(d/2)
}
