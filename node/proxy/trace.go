package proxy

import (
	"cmp"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/telemetry/tracing"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/http1"
)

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
	if at := rec.Request.Lookup(parentField, 0); at >= 0 && rec.Request.Lookup(parentField, at+1) < 0 {
		parent = rec.Request.Value(at)
	}
	rec.ctx.Trace = rec.table.Tracing.Begin(rec.result.begun, parent, rec.client.Trusted)
}

// replacesTrace reports whether the proxy's trace context replaces a client header.
func (tr *translator) replacesTrace(name []byte) bool {
	return http1.EqualFold(name, parentField) || !tr.ctx.Trace.Continues() && http1.EqualFold(name, stateField)
}

// endAttemptSpan ends the span for the attempt on b. f is the attempt's failure, or nil if it received a
// response.
func (fw *forwarder) endAttemptSpan(b *upstream.Backend, f *Failure, grpcStatus string) {
	if !fw.ctx.Trace.Sampled() {
		return
	}
	spec := b.Spec()
	s := tracing.AttemptSpan{
		Number: fw.attempt.number, Method: fw.Request.MethodName(), Path: fw.translate.forwardedPath(), Address: b.Address(),
		Host: cmp.Or(spec.Socket, spec.Host), Port: spec.Port, Secure: spec.TLS != nil, GRPCStatus: grpcStatus,
	}
	if f == nil || fw.result.headSent {
		s.Status = fw.response.Status
	}
	s.Failure, s.Message = describeFailure(f)
	fw.ctx.Trace.EndAttempt(&s)
}

// endTrace ends the request's spans. f is the request's failure, or nil.
func (rec *recorder) endTrace(f *Failure, grpcStatus int) {
	trace := rec.ctx.Trace
	if !trace.Sampled() {
		rec.ctx.Trace = nil
		trace.End(nil)
		return
	}
	r := &rec.Request
	s := tracing.RequestSpan{
		Method: r.MethodName(), Scheme: rec.client.Scheme, Host: http1.WithoutPort(rec.client.Host),
		Path: rec.ctx.Target.Path, UserAgent: r.Get(http1.UserAgent),
		RequestID: rec.client.RequestID, Version: rec.downstream.Version(), Client: rec.client.RealIP.String(),
		Listener: model.ListenerDisplayName(rec.table.Listener),
		Status:   rec.result.status,
	}
	if s.Path == nil {
		s.Path = r.Path()
	}
	if rec.route != nil {
		s.Rule, s.Route = rec.route.path, rec.route.name
	}
	if grpcStatus >= 0 {
		s.GRPCStatus = model.GRPCStatuses[grpcStatus]
	}
	if trace.InAttempt() {
		rec.backend.endAttemptSpan(rec.backend.attempt.backend, f, s.GRPCStatus)
	}
	// A rejected request is a client error, not a server error.
	if f == nil || f.Class != ClassClient || rec.result.status/100 != 4 {
		s.Failure, s.Message = describeFailure(f)
	}
	rec.ctx.Trace = nil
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
