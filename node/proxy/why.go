package proxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"time"

	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/telemetry/failurelog"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/selection"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// maxRecorded is the maximum length in bytes of each string recorded for a failed request.
const maxRecorded = 500

// Failed returns the latest failed request with this ID, or nil if this node has no record of it.
func (p *Proxy) Failed(requestID string) *failurelog.Request { return p.recent.Find(requestID) }

// LatestFailures returns the most recent failed requests: up to n client failures and up to n other failures.
func (p *Proxy) LatestFailures(n int) (ofClients, others []*failurelog.Request) {
	return p.recent.Latest(n)
}

// ConnectionFailed counts, logs and records a connection that a TCP route did not forward.
func (p *Proxy) ConnectionFailed(counts *meter.Route, one *failurelog.Request) {
	class, level := Class(one.Class), slog.LevelWarn
	counts.Failed(0, class.index())
	one.Error = recorded(one.Error)
	p.recent.Add(one, class == ClassClient)
	var withheld uint64
	admitted := true
	if class == ClassClient {
		level = slog.LevelDebug
	} else {
		withheld, admitted = p.failures.Admit(failurelog.Kind{Route: one.Route, Class: one.Class}, level, time.Now())
	}
	if admitted {
		p.Logger.Log(context.Background(), level, "connection failed", "class", one.Class, "route", one.Route,
			"client", one.Client, "request_id", one.ID, "sentence", one.Message, "error", one.Error, "withheld", withheld)
	}
}

// recordAttempt counts and records a failed or discarded attempt, and ends its span.
func (fw *forwarder) recordAttempt(b *upstream.Backend, f *Failure) {
	one := failurelog.Attempt{Backend: b.Address(), Took: fw.attemptTook(time.Since(fw.result.begun))}
	if b.Configured() != b {
		one.Endpoint = b.Endpoint()
	}
	if f == nil {
		one.Status = fw.response.Status
		b.Attempts.Ended(fw.shard, statusToCount(one.Status, fw.grpcStatus()), one.Took)
	} else {
		fw.countFailed(b, f, one.Took)
		if f.Err != nil {
			one.Error = recorded(errorText(f.Err))
		}
	}
	fw.result.attempts = append(fw.result.attempts, one)
	if fw.ctx.Trace != nil {
		fw.endAttemptSpan(b, f, "")
	}
}

// countFailed counts a failed attempt. Only failures caused by the backend count as backend errors.
func (fw *forwarder) countFailed(b *upstream.Backend, f *Failure, took time.Duration) {
	switch f.Class {
	case ClassClient:
		b.Attempts.Ended(fw.shard, http.StatusBadRequest, took) // f has no status if the client disconnected
	case ClassOurs:
	default:
		b.Attempts.Ended(fw.shard, f.Status, took)
	}
}

// attemptTook returns the duration of the last attempt, given the request's duration.
func (fw *forwarder) attemptTook(request time.Duration) time.Duration {
	for _, earlier := range fw.result.attempts {
		request -= earlier.Took
	}
	return request
}

// recordFailure records the request for `pyservectl why`. Call it before the client can learn the request ID.
func (rec *recorder) recordFailure(f *Failure) {
	one := rec.newRecord()
	one.Class, one.Message, one.Setting, one.Status = string(f.Class), f.Message, rec.settingFor(f), f.Status
	if f.Err != nil {
		one.Error = recorded(errorText(f.Err))
	}
	rec.recent.Add(one, f.Class == ClassClient)
}

// recordBackendError records a request that received an error response from the backend.
func (rec *recorder) recordBackendError() {
	one := rec.newRecord()
	b := rec.backend.attempt.backend
	name := b.Address()
	if b.Configured() != b {
		name += " (" + b.Endpoint() + ")"
	}
	one.Message = fmt.Sprintf("The backend %s responded with status %d.", name, rec.result.status)
	rec.recent.Add(one, false)
}

func (rec *recorder) newRecord() *failurelog.Request {
	r := &rec.Request
	return &failurelog.Request{
		ID: string(rec.client.RequestID), Begun: rec.result.begun, Took: time.Since(rec.result.begun),
		Route: rec.routeName(), Method: recorded(string(r.MethodName())),
		Host: recorded(string(r.Authority())), Path: recorded(string(rec.ctx.Target.Path)),
		Client: rec.client.RealIP.String(), Status: rec.result.status, Attempts: rec.result.attempts,
	}
}

func recorded(text string) string {
	if len(text) > maxRecorded {
		return strings.ToValidUTF8(text[:maxRecorded], "") + "…"
	}
	return strings.ToValidUTF8(text, "\uFFFD")
}

// settingFor returns the config key responsible for a failure, or "".
func (rec *recorder) settingFor(f *Failure) string {
	switch {
	case f.setting != "":
		return f.setting
	case f.Status == http.StatusNotFound && rec.route == nil:
		return "server.reverse_proxy: a route for this host and path"
	case f.Status == http.StatusTooManyRequests:
		return "rate_limit"
	case errors.Is(f.Err, http1.BodyTooLong):
		return "max_body_bytes"
	case errors.Is(f.Err, upstream.ErrFull), errors.Is(f.Err, upstream.ErrPendingTimeout), errors.Is(f.Err, selection.ErrBusy):
		return "circuit_breaker"
	case f.Status == http.StatusServiceUnavailable && f.Class == ClassUpstreamBefore:
		return "health_check, if the backends are up; see pyservectl get backends"
	case rec.closedForOrigin(f):
		return "preserve_host"
	case f.timeout && rec.route != nil:
		return rec.timeoutSetting(f)
	}
	return ""
}

// timeoutSetting returns the config key of the timeout that ended the request.
func (rec *recorder) timeoutSetting(f *Failure) string {
	switch {
	case rec.Interrupted() == deadline.CauseRequest:
		return "timeouts.request"
	case rec.Interrupted() == deadline.CauseUpload, rec.result.headSent:
		return "timeouts.idle"
	case f.unsent:
		return "timeouts.connect"
	case rec.route.retries.Timeout() > 0:
		return "retries.per_try_timeout"
	}
	return "timeouts.response_header"
}
