package proxy

import (
	"cmp"
	"context"
	"log/slog"
	"net/http"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/filter/cors"
	"github.com/pyserve/pyserve/node/telemetry/accesslog"
	"github.com/pyserve/pyserve/node/telemetry/failurelog"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/telemetry/recentrequests"
	"github.com/pyserve/pyserve/node/telemetry/tracing"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// recorder reports requests to metrics, logs, traces and `pyservectl why`.
type recorder struct {
	*telemetry
	req       *request
	client    *clientConn
	result    *result
	attempt   *attempt        // the forwarder's last attempt
	translate *translator     // see foreignHost
	entry     accesslog.Entry // stored here to avoid an allocation per log entry
}

// summary holds the values that are known only when a request has ended.
type summary struct {
	took       time.Duration
	received   int64 // request body bytes
	grpcStatus int   // -1 if there is none
	part       int   // number of the traffic split part, or 0
	declined   bool  // the backend responded to an upgrade with a 2xx status
}

// grpcStatusName returns the name of the gRPC status, or "" if there is none.
func (s summary) grpcStatusName() string {
	if s.grpcStatus < 0 {
		return ""
	}
	return model.GRPCStatuses[s.grpcStatus]
}

// protocols maps protocol versions to their names in the access log.
var protocols = map[string]string{"1.0": "HTTP/1.0", "1.1": "HTTP/1.1", "2.0": "HTTP/2.0", "3.0": "HTTP/3.0"}

// logAccess writes the request's line to the access log.
func (rec *recorder) logAccess(s summary) {
	req, r := rec.req, &rec.req.Request
	rec.entry = accesslog.Entry{
		Time: req.begun, Client: req.client.RealIP, Method: r.MethodName(), Host: r.Authority(),
		Target: rec.loggable(r.RawTarget()), Proto: protocols[rec.client.downstream.Version()],
		Status: rec.result.status, GRPCStatus: s.grpcStatusName(), Received: s.received, Sent: rec.result.sent,
		Cache: rec.result.cache.String(), Took: s.took, UpstreamTook: rec.result.upstreamTook,
		Route: req.routeName(), RequestID: req.client.RequestID, User: req.ctx.User,
		ClientSubject: req.client.Subject,
		UserAgent:     r.Get(http1.UserAgent), Referer: rec.loggable(r.Get(http1.Referer)),
		Class: string(rec.result.class), Retries: max(rec.attempt.number-1, 0), Part: s.part,
	}
	if rec.attempt.backend != nil {
		rec.entry.Backend, rec.entry.Endpoint = rec.attempt.backend.Address(), rec.attempt.backend.Endpoint()
	}
	if rec.req.table != nil {
		rec.entry.Listener = model.ListenerDisplayName(rec.req.table.Listener)
	}
	if rec.req.ctx.Trace != nil {
		rec.entry.TraceID = rec.req.ctx.Trace.TraceID()
	}
	rec.accessLog.Log(&rec.entry)
	rec.entry = accesslog.Entry{} // drop the references to the request's buffers
}

// countFailure counts and logs a failed request.
func (rec *recorder) countFailure(f *Failure) {
	rec.result.class = f.Class
	rec.counts(rec.req.route).Failed(rec.client.shard, f.Class.index())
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
		if withheld, ok = rec.failures.Admit(failurelog.Kind{Route: rec.req.routeName(), Class: string(f.Class)}, level,
			time.Now()); !ok {
			return
		}
	}
	about := []any{"class", string(f.Class), "status", rec.result.status, "route", rec.req.routeName(), "method",
		string(rec.req.Request.MethodName()), "path", string(rec.req.ctx.Target.Path), "client", rec.req.client.RealIP,
		"request_id", string(rec.req.client.RequestID), "sentence", f.Message}
	if withheld > 0 {
		about = append(about, "withheld", withheld)
	}
	if rec.attempt.backend != nil {
		about = append(about, "backend", rec.attempt.backend.Address(), "endpoint", rec.attempt.backend.Endpoint())
	}
	if f.Err != nil {
		about = append(about, "error", errorText(f.Err))
	}
	rec.Logger.Log(context.Background(), level, "request failed", about...)
}

// statusToCount returns the HTTP status under which a response is counted. A failed gRPC call counts as 500,
// although its actual HTTP status is usually 200.
func statusToCount(status, grpcStatus int) int {
	if grpcStatus >= 0 && FailedGRPC(grpcStatus) {
		return http.StatusInternalServerError
	}
	return status
}

// count updates the metrics of the request's route.
func (rec *recorder) count(s summary) {
	counts, shard := rec.counts(rec.req.route), rec.client.shard
	counts.Ended(shard, rec.result.status, s.took, s.received, rec.result.sent)
	if rec.result.cache != 0 {
		counts.EndedCached(shard, rec.result.cache)
	}
	if s.grpcStatus >= 0 {
		counts.EndedGRPC(shard, s.grpcStatus)
	}
}

// Trace context headers (https://www.w3.org/TR/trace-context/).
const (
	parentField = "traceparent"
	stateField  = "tracestate"
)

// beginTrace starts the request's span. It must be called after readClient, and only if the table has a
// tracing policy.
func (rec *recorder) beginTrace() {
	var parent []byte
	// Ignore traceparent if the header is repeated, since the values could conflict.
	if at := rec.req.Request.Lookup(parentField, 0); at >= 0 && rec.req.Request.Lookup(parentField, at+1) < 0 {
		parent = rec.req.Request.Value(at)
	}
	rec.req.ctx.Trace = rec.req.table.Tracing.Begin(rec.req.begun, parent, rec.req.client.Trusted)
}

// replacesTrace reports whether the proxy's trace context replaces a client header.
func (tr *translator) replacesTrace(name []byte) bool {
	return http1.EqualFold(name, parentField) || !tr.req.ctx.Trace.Continues() && http1.EqualFold(name, stateField)
}

// endAttemptSpan ends the span for the attempt on b. f is the attempt's failure, or nil if it received a
// response.
func (fw *forwarder) endAttemptSpan(b *upstream.Backend, f *Failure, grpcStatus string) {
	if !fw.req.ctx.Trace.Sampled() {
		return
	}
	spec := b.Spec()
	s := tracing.AttemptSpan{
		Number: fw.attempt.number, Method: fw.req.Request.MethodName(), Path: fw.translate.forwardedPath(),
		Address: b.Address(), Host: cmp.Or(spec.Socket, spec.Host), Port: spec.Port, Secure: spec.TLS != nil,
		GRPCStatus: grpcStatus,
	}
	if f == nil || fw.result.headSent {
		s.Status = fw.response.Status
	}
	s.Failure, s.Message = describeFailure(f)
	fw.req.ctx.Trace.EndAttempt(&s)
}

// endTrace ends the request's span. f is the request's failure, or nil.
func (rec *recorder) endTrace(f *Failure, sum summary) {
	trace := rec.req.ctx.Trace
	if !trace.Sampled() {
		rec.req.ctx.Trace = nil
		trace.End(nil)
		return
	}
	rec.counts(rec.req.route).Traced(rec.client.shard, sum.took, rec.req.begun.Add(sum.took), trace.TraceID())
	r := &rec.req.Request
	s := tracing.RequestSpan{
		Method: r.MethodName(), Scheme: rec.req.client.Scheme, Host: http1.WithoutPort(rec.req.client.Host),
		Path: rec.req.ctx.Target.Path, UserAgent: r.Get(http1.UserAgent),
		RequestID: rec.req.client.RequestID, Version: rec.client.downstream.Version(), Client: rec.req.client.RealIP.String(),
		Listener: model.ListenerDisplayName(rec.req.table.Listener),
		Status:   rec.result.status, GRPCStatus: sum.grpcStatusName(),
	}
	if s.Path == nil {
		s.Path = r.Path()
	}
	if rec.req.route != nil {
		s.Rule, s.Route = rec.req.route.path, rec.req.route.name
	}
	// A rejected request is a client error, not a server error.
	if f == nil || f.Class != ClassClient || rec.result.status/100 != 4 {
		s.Failure, s.Message = describeFailure(f)
	}
	rec.req.ctx.Trace = nil
	trace.End(&s)
}

// describeFailure returns a failure's kind and cause. Both are empty if f is nil.
func describeFailure(f *Failure) (kind, cause string) {
	switch {
	case f == nil:
		return "", ""
	case f.timeout:
		kind = "timeout"
	default:
		kind = string(f.Class)
	}
	if f.Err != nil {
		return kind, errorText(f.Err)
	}
	return kind, f.Message
}

// sampleRequest records the request for `pyservectl plan` if it is selected for sampling.
func (rec *recorder) sampleRequest() {
	mark := &rec.sampledUnrouted
	if rec.req.route != nil {
		mark = &rec.req.route.sampled
	}
	if choice := rec.sample.Pick(mark, rec.client.shard, rec.req.begun); choice.Kept() {
		key := rec.key()
		rec.sample.Keep(choice, rec.req.begun, key.Append(make([]byte, 0, 256)))
	}
}

// key returns the parts of the request that routes can match.
func (rec *recorder) key() recentrequests.Key {
	r := &rec.req.Request
	k := recentrequests.Key{
		Listener: []byte(rec.req.table.Listener), Method: r.MethodName(), Announced: cors.Announced(r),
		Host: rec.req.ctx.Target.Host, Path: rec.req.ctx.Target.Path, Encrypted: rec.req.client.HTTPS(),
	}
	if rec.req.table.Sampled.Clients {
		k.Client = rec.req.client.RealIP.AsSlice()
	}
	for i := range r.Len() {
		k.AddField(rec.req.table.Sampled, r.Name(i), r.Value(i))
	}
	query, _ := r.Query()
	k.AddQuery(rec.req.table.Sampled, query)
	return k
}

// minAbandoned is how long a client must have waited for its departure to count against a route.
const minAbandoned = 3 * time.Second

// countOutcome counts the request as its client saw it. f is its failure, or nil.
func (rec *recorder) countOutcome(s summary, f *Failure) {
	status, route, target := rec.result.status, rec.req.route, &rec.req.ctx.Target
	gaveUp := status == 0 && rec.result.class == ClassClient
	if gaveUp && (s.took < minAbandoned || rec.attempt.backend == nil) {
		return
	}
	kind := uint8(rec.req.Request.Method) << 1
	if target.Upgrade {
		kind++
	}
	key := meter.PathKey(kind, target.Host, target.Path)

	outcome, local := meter.Success, rec.attempt.backend == nil
	switch {
	case gaveUp:
		outcome = meter.Unanswered
	case status == 0, statusToCount(status, s.grpcStatus) >= 500, rec.result.class == ClassUpstreamAfter:
		outcome = meter.Failed
	case status >= 400, s.grpcStatus > 0, s.declined:
		outcome = meter.Rejected
	case meter.IsRedirect(status) && (route == nil || route.redirects):
		rec.paths.Observe(key, meter.Redirected, false) // a backend may later send it instead
	case meter.IsRedirect(status):
		outcome = meter.Redirected
	}

	trial := !local && rec.attempt.backend.IsCanary() || rec.paths.IsOutdated(rec.req.begun)
	known := rec.paths.Observe(key, outcome, trial)
	counts, shard := rec.counts(route), rec.client.shard
	switch {
	case outcome == meter.Success && (local || rec.result.cache == meter.CacheStale):
		counts.Succeeded(shard, rec.req.begun, -1)
	case outcome == meter.Success:
		counts.Succeeded(shard, rec.req.begun, max(s.took, 0))
	case outcome == meter.Failed:
		counts.Unsuccessful(shard, outcome, known ||
			f != nil && f.Class == ClassUpstreamBefore && (f.unsent || local))
	case local && rec.deniesClient(outcome):
		counts.Denied(shard, outcome)
	default:
		counts.Unsuccessful(shard, outcome, known)
	}
}

// deniesClient reports whether a response of the proxy depends on who asks, rather than on the path.
func (rec *recorder) deniesClient(o meter.Outcome) bool {
	switch rec.result.status {
	case http.StatusUnauthorized, http.StatusTooManyRequests:
		return true
	case http.StatusForbidden:
		return rec.req.Request.Method != http1.OPTIONS // otherwise a CORS preflight has failed
	}
	return o == meter.Redirected && rec.req.route.filters.access != nil && rec.result.cache == 0 // to a login
}

// ConfigChanged must be called when another config begins to serve.
func (p *Proxy) ConfigChanged() { p.paths.ConfigChanged() }
