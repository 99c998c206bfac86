package proxy

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/telemetry/accesslog"
	"github.com/pyserve/pyserve/node/telemetry/failurelog"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// protocols are the names of protocol versions in the access log.
var protocols = map[string]string{"1.0": "HTTP/1.0", "1.1": "HTTP/1.1", "2.0": "HTTP/2.0", "3.0": "HTTP/3.0"}

// logAccess writes the request's line to the access log. grpcStatus is -1 if there is none.
func (x *Exchange) logAccess(took time.Duration, grpcStatus int) {
	r := &x.Request
	x.result.entry = accesslog.Entry{
		Time: x.result.begun, Client: x.client.RealIP, Method: r.MethodName(), Host: r.Authority(), Target: x.loggable(r.RawTarget()),
		Proto: protocols[x.downstream.Version()], Status: x.result.status, Received: x.upload.received, Sent: x.result.sent,
		Took: took, UpstreamTook: x.result.upstreamTook, Route: x.routeName(), RequestID: x.client.RequestID,
		UserAgent: r.Get(http1.UserAgent), Referer: x.loggable(r.Get(http1.Referer)), User: x.ctx.User, Class: string(x.result.class), Retries: max(x.attempt.number-1, 0), Part: x.selection.Part(),
	}
	if x.attempt.backend != nil {
		x.result.entry.Backend = x.attempt.backend.Address()
	}
	if grpcStatus >= 0 {
		x.result.entry.GRPCStatus = model.GRPCStatuses[grpcStatus]
	}
	if x.table != nil {
		x.result.entry.Listener = model.ShownListener(x.table.Listener)
	}
	if x.trace != nil {
		x.result.entry.TraceID = x.trace.TraceID()
	}
	x.accessLog.Log(&x.result.entry)
	x.result.entry = accesslog.Entry{} // it refers to buffers of the request
}

// fail sends an error response, if no response has begun, and logs the failure.
func (x *Exchange) fail(f *Failure) {
	if x.result.headSent {
		f.Status = 0
		if x.isCall() && x.result.grpcStatus == 0 && (f.Class != ClassClient || errors.Is(f.Err, http1.BodyTooLong)) {
			x.result.grpcStatus = x.lateStatus(f)
		}
	}
	x.recordFailure(f)
	x.RequestEnd.Store(deadline.Never) // or the next sweep would interrupt the error response too
	if f.Status != 0 {
		if err := x.respondError(f.Status, f.Message); err != nil {
			f.Err = errors.Join(f.Err, err)
			f.Status = 0
		}
	}
	if f == x.attempt.aborted {
		f.Status = x.result.status // the response is complete
	}
	x.result.class = f.Class
	x.counts().Failed(x.shard, f.Class.index())
	level := slog.LevelWarn
	switch f.Class {
	case ClassClient:
		level = slog.LevelDebug
	case ClassOurs:
		level = slog.LevelError
	}
	x.logFailure(f, level)
	if x.closedForOrigin(f) {
		x.logForeignOrigin(x.result.status)
	}
}

// logFailure logs a failure. Above level debug, package failurelog limits how often.
func (x *Exchange) logFailure(f *Failure, level slog.Level) {
	if !x.Logger.Enabled(context.Background(), level) {
		return
	}
	var withheld uint64
	if level > slog.LevelDebug {
		var ok bool
		if withheld, ok = x.failures.Admit(failurelog.Kind{Route: x.routeName(), Class: string(f.Class)}, level, time.Now()); !ok {
			return
		}
	}
	about := []any{"class", string(f.Class), "status", x.result.status, "route", x.routeName(), "method", string(x.Request.MethodName()),
		"path", string(x.target.path), "client", x.client.RealIP, "request_id", string(x.client.RequestID), "sentence", f.Message}
	if withheld > 0 {
		about = append(about, "withheld", withheld)
	}
	if x.attempt.backend != nil {
		about = append(about, "backend", x.attempt.backend.Address())
	}
	if f.Err != nil {
		about = append(about, "error", errorText(f.Err))
	}
	x.Logger.Log(context.Background(), level, "request failed", about...)
}

func (x *Exchange) routeName() string {
	if x.route == nil {
		return noRoute
	}
	return x.route.name
}

// counts returns the metrics of the request's route.
func (x *Exchange) counts() *meter.Route {
	if x.route == nil {
		return x.unrouted
	}
	x.route.counted.Do(func() { x.route.counts = x.Meter.Route(x.route.name) })
	return x.route.counts
}

// statusToCount returns the status by which a response is counted: that of a gRPC call is nearly always 200, also if the call has failed.
func statusToCount(status, grpcStatus int) int {
	if grpcStatus >= 0 && FailedGRPC(grpcStatus) {
		return http.StatusInternalServerError
	}
	return status
}

// account updates the metrics, writes the access log, and ends the trace. f is the request's failure, or nil.
func (x *Exchange) account(f *Failure) {
	took := time.Since(x.result.begun)
	x.upload.received = x.downstream.Received(x.upload.received)
	x.counts().Ended(x.shard, x.result.status, took, x.upload.received, x.result.sent)
	grpcStatus := -1
	if x.result.headSent {
		grpcStatus = x.grpcStatus()
	}
	if grpcStatus >= 0 {
		x.counts().EndedGRPC(x.shard, grpcStatus)
	}
	status := statusToCount(x.result.status, grpcStatus)
	x.selection.Count(status)
	if x.attempt.number > len(x.result.attempts) { // recordAttempt has counted the others
		switch {
		case x.result.class == ClassUpstreamAfter:
			status = 0
		case status == 0: // the client left, or a drain ended, between the backend's header and ours
			status = x.Response.Status
		}
		x.attempt.backend.Attempts.Ended(x.shard, status, x.attemptTook(took))
	}
	if x.result.status >= http.StatusInternalServerError && x.result.class == "" && x.attempt.backend != nil {
		x.recordBackendError()
	}
	if x.accessLog != nil {
		x.logAccess(took, grpcStatus)
	}
	if x.trace != nil {
		if x.trace.Sampled() {
			x.counts().Traced(x.shard, took, x.result.begun.Add(took), x.trace.TraceID())
		}
		x.endTrace(f, grpcStatus)
	}
}
