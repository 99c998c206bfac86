package proxy

import (
	"context"
	"log/slog"
	"net/http"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/telemetry/accesslog"
	"github.com/pyserve/pyserve/node/telemetry/failurelog"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// recorder reports requests to metrics, logs, traces and `pyservectl why`.
type recorder struct {
	*request
	backend *forwarder
	entry   accesslog.Entry // stored here to avoid an allocation per log entry
}

// protocols maps protocol versions to their names in the access log.
var protocols = map[string]string{"1.0": "HTTP/1.0", "1.1": "HTTP/1.1", "2.0": "HTTP/2.0", "3.0": "HTTP/3.0"}

// logAccess writes the request's line to the access log. grpcStatus is -1 if there is none.
func (rec *recorder) logAccess(took time.Duration, grpcStatus int) {
	r := &rec.Request
	rec.entry = accesslog.Entry{
		Time: rec.result.begun, Client: rec.client.RealIP, Method: r.MethodName(), Host: r.Authority(),
		Target: rec.loggable(r.RawTarget()),
		Proto:  protocols[rec.downstream.Version()], Status: rec.result.status, Received: rec.backend.upload.received,
		Cache: rec.result.cache.String(),
		Sent:  rec.result.sent,
		Took:  took, UpstreamTook: rec.result.upstreamTook, Route: rec.routeName(), RequestID: rec.client.RequestID,
		UserAgent: r.Get(http1.UserAgent), Referer: rec.loggable(r.Get(http1.Referer)), User: rec.ctx.User,
		Class: string(rec.result.class), Retries: max(rec.backend.attempt.number-1, 0), Part: rec.backend.selection.PartIndex(),
	}
	if rec.backend.attempt.backend != nil {
		rec.entry.Backend, rec.entry.Endpoint = rec.backend.attempt.backend.Address(), rec.backend.attempt.backend.Endpoint()
	}
	if grpcStatus >= 0 {
		rec.entry.GRPCStatus = model.GRPCStatuses[grpcStatus]
	}
	if rec.table != nil {
		rec.entry.Listener = model.ListenerDisplayName(rec.table.Listener)
	}
	if rec.ctx.Trace != nil {
		rec.entry.TraceID = rec.ctx.Trace.TraceID()
	}
	rec.accessLog.Log(&rec.entry)
	rec.entry = accesslog.Entry{} // drop the references to the request's buffers
}

// countFailure counts and logs a failed request.
func (rec *recorder) countFailure(f *Failure) {
	rec.result.class = f.Class
	rec.counts().Failed(rec.shard, f.Class.index())
	level := slog.LevelWarn
	switch f.Class {
	case ClassClient:
		level = slog.LevelDebug
	case ClassOurs:
		level = slog.LevelError
	}
	rec.logFailure(f, level)
	if rec.closedForOrigin(f) {
		rec.logForeignOrigin(rec.result.status)
	}
}

// logFailure logs a failure. Messages above debug level are rate-limited by package failurelog.
func (rec *recorder) logFailure(f *Failure, level slog.Level) {
	if !rec.Logger.Enabled(context.Background(), level) {
		return
	}
	var withheld uint64
	if level > slog.LevelDebug {
		var ok bool
		if withheld, ok = rec.failures.Admit(failurelog.Kind{Route: rec.routeName(), Class: string(f.Class)}, level,
			time.Now()); !ok {
			return
		}
	}
	about := []any{"class", string(f.Class), "status", rec.result.status, "route", rec.routeName(), "method",
		string(rec.Request.MethodName()),
		"path", string(rec.ctx.Target.Path), "client", rec.client.RealIP, "request_id", string(rec.client.RequestID),
		"sentence", f.Message}
	if withheld > 0 {
		about = append(about, "withheld", withheld)
	}
	if rec.backend.attempt.backend != nil {
		about = append(about, "backend", rec.backend.attempt.backend.Address(), "endpoint", rec.backend.attempt.backend.Endpoint())
	}
	if f.Err != nil {
		about = append(about, "error", errorText(f.Err))
	}
	rec.Logger.Log(context.Background(), level, "request failed", about...)
}

func (req *request) routeName() string {
	if req.route == nil {
		return noRoute
	}
	return req.route.name
}

// counts returns the metrics of the request's route.
func (req *request) counts() *meter.Route {
	if req.route == nil {
		return req.unrouted
	}
	req.route.counted.Do(func() { req.route.counts = req.Meter.Route(req.route.name) })
	return req.route.counts
}

// statusToCount returns the HTTP status under which a response is counted. A failed gRPC call counts as 500,
// although its actual HTTP status is usually 200.
func statusToCount(status, grpcStatus int) int {
	if grpcStatus >= 0 && FailedGRPC(grpcStatus) {
		return http.StatusInternalServerError
	}
	return status
}

// account updates the metrics, writes the access log, and ends the trace. f is the request's failure, or nil.
func (rec *recorder) account(f *Failure) {
	took := time.Since(rec.result.begun)
	rec.backend.upload.received = rec.downstream.Received(rec.backend.upload.received)
	rec.counts().Ended(rec.shard, rec.result.status, took, rec.backend.upload.received, rec.result.sent)
	if rec.result.cache != 0 {
		rec.counts().EndedCached(rec.shard, rec.result.cache)
	}
	grpcStatus := -1
	if rec.result.headSent {
		grpcStatus = rec.backend.grpcStatus()
	}
	if grpcStatus >= 0 {
		rec.counts().EndedGRPC(rec.shard, grpcStatus)
	}
	status := statusToCount(rec.result.status, grpcStatus)
	rec.backend.selection.Count(status)
	if rec.backend.attempt.number > len(rec.result.attempts) { // recordAttempt has already counted the other attempts
		switch {
		case rec.result.class == ClassUpstreamAfter:
			status = 0
		case rec.result.cache == meter.CacheStale: // the backend sent an error
			status = rec.backend.response.Status
		case status == 0: // the client disconnected or a drain timed out before the backend's headers were relayed
			status = rec.backend.response.Status
		}
		rec.backend.attempt.backend.Attempts.Ended(rec.shard, status, rec.backend.attemptTook(took))
	}
	if rec.result.status >= http.StatusInternalServerError && rec.result.class == "" && rec.backend.attempt.backend != nil {
		rec.recordBackendError()
	}
	if rec.accessLog != nil {
		rec.logAccess(took, grpcStatus)
	}
	if rec.ctx.Trace != nil {
		if rec.ctx.Trace.Sampled() {
			rec.counts().Traced(rec.shard, took, rec.result.begun.Add(took), rec.ctx.Trace.TraceID())
		}
		rec.endTrace(f, grpcStatus)
	}
}
