package proxy

import (
	"net/http"
	"time"

	"github.com/pyserve/pyserve/node/telemetry/failurelog"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/outlier"
)

// reportAttempt reports an attempt's outcome to b's pool. Client errors and local resource shortages do not
// count against the backend. A response that started successfully is reported later, by reportEnd.
func (fw *forwarder) reportAttempt(b *upstream.Backend, f *Failure) {
	succeeds := f == nil && fw.outcome() == outlier.Success
	if !succeeds {
		fw.client.leaveLoop() // an ejection logs and rebuilds pools
	}
	switch {
	case f == nil || f.responded:
		b.Responded()
	case f.Class == ClassUpstreamBefore && !upstream.IsLocal(f.Err):
		b.NoResponse(time.Since(fw.req.begun), true)
	}
	switch {
	case succeeds:
		fw.attempt.succeeding = b
	case f == nil:
		fw.selection.Pool.Observe(b, outlier.ErrorResponse)
	case f.Class == ClassUpstreamBefore && !upstream.IsLocal(f.Err):
		fw.selection.Pool.Observe(b, outlier.NoResponse)
	}
}

// reportEnd reports the outcome of a response that started successfully. f is nil if the response was
// complete.
func (fw *forwarder) reportEnd(f *Failure) {
	b := fw.attempt.succeeding
	if b == nil {
		return
	}
	fw.attempt.succeeding = nil
	outcome := outlier.Success
	switch {
	case f == nil:
		outcome = fw.outcome() // the gRPC status arrives at the end
	case f.Class == ClassUpstreamAfter:
		outcome = outlier.NoResponse
	}
	fw.selection.Pool.Observe(b, outcome)
}

// outcome classifies the response for outlier detection.
func (fw *forwarder) outcome() outlier.Outcome {
	if status := fw.grpcStatus(); status >= 0 && FailedGRPC(status) {
		return outlier.ErrorResponse
	}
	return outcomeOf(fw.response.Status)
}

// grpcFailures is the bit set of gRPC statuses that count against the backend: all that map to a 5xx status,
// except UNIMPLEMENTED (https://github.com/googleapis/googleapis/blob/master/google/rpc/code.proto).
const grpcFailures = 1<<2 | 1<<4 | 1<<13 | 1<<14 | 1<<15 // UNKNOWN, DEADLINE_EXCEEDED, INTERNAL, UNAVAILABLE, DATA_LOSS

// FailedGRPC reports whether a gRPC status counts against the backend.
func FailedGRPC(status int) bool { return grpcFailures>>status&1 != 0 }

// outcomeOf counts 5xx statuses against the backend, except 501 and 505, which are caused by the request.
func outcomeOf(status int) outlier.Outcome {
	if status >= http.StatusInternalServerError && status != http.StatusNotImplemented &&
		status != http.StatusHTTPVersionNotSupported {
		return outlier.ErrorResponse
	}
	return outlier.Success
}

// recordAttempt counts and records a failed or discarded attempt, and ends its span.
func (fw *forwarder) recordAttempt(b *upstream.Backend, f *Failure) {
	one := failurelog.Attempt{Backend: b.Address(), Took: fw.attemptTook(time.Since(fw.req.begun))}
	if b.Configured() != b {
		one.Endpoint = b.Endpoint()
	}
	switch {
	case fw.req.synthetic:
	case f == nil:
		one.Status = fw.response.Status
		fw.countResponse(b, statusToCount(one.Status, fw.grpcStatus()), one.Took)
	default:
		fw.countFailed(b, f, one.Took)
		if f.Err != nil {
			one.Error = recorded(errorText(f.Err))
		}
	}
	fw.result.attempts = append(fw.result.attempts, one)
	if fw.req.ctx.Trace != nil {
		fw.endAttemptSpan(b, f, "")
	}
}

// countFailed counts a failed attempt. Only failures caused by the backend count as backend errors.
func (fw *forwarder) countFailed(b *upstream.Backend, f *Failure, took time.Duration) {
	switch f.Class {
	case ClassClient:
		b.Attempts.Ended(fw.client.shard, http.StatusBadRequest, took) // f has no status if the client disconnected
	case ClassOurs:
	default:
		b.Attempts.Ended(fw.client.shard, f.Status, took)
	}
}

// attemptTook returns the duration of the last attempt, given the request's duration.
func (fw *forwarder) attemptTook(request time.Duration) time.Duration {
	for _, earlier := range fw.result.attempts {
		request -= earlier.Took
	}
	return request - fw.attempt.waited
}

// countLastAttempt counts the response for the traffic split, and for the last attempt's backend unless recordAttempt
// has already counted that attempt.
func (fw *forwarder) countLastAttempt(s summary) {
	status := statusToCount(fw.result.status, s.grpcStatus)
	fw.selection.Count(status)
	if fw.attempt.number <= len(fw.result.attempts) {
		return
	}
	switch {
	case fw.result.class == ClassUpstreamAfter:
		status = 0
	case fw.result.cache == meter.CacheStale: // the backend sent an error
		status = fw.response.Status
	case status == 0: // the client disconnected or a drain timed out before the backend's headers were relayed
		status = fw.response.Status
	case s.grpcStatus > 0 && status < http.StatusBadRequest: // such as UNIMPLEMENTED, which a deploy must notice
		status = http.StatusBadRequest
	}
	fw.countResponse(fw.attempt.backend, status, fw.attemptTook(s.took))
}
