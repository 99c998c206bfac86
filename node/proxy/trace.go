package proxy

import (
	"cmp"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/telemetry/tracing"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// The fields of a trace (https://www.w3.org/TR/trace-context/).
const (
	parentField = "traceparent"
	stateField  = "tracestate"
)

// beginTrace begins the request's span. Call it after readClient, and only if the table has a policy.
func (x *Exchange) beginTrace() {
	var parent []byte
	if at := x.Request.Lookup(parentField, 0); at >= 0 && x.Request.Lookup(parentField, at+1) < 0 { // two would contradict each other
		parent = x.Request.Value(at)
	}
	x.trace = x.table.Tracing.Begin(x.result.begun, parent, x.client.Trusted)
}

// replacesTrace reports whether a field of the client describes a span that is not the backend's parent.
func (x *Exchange) replacesTrace(name []byte) bool {
	return http1.EqualFold(name, parentField) || !x.trace.Continues() && http1.EqualFold(name, stateField)
}

// endAttemptSpan ends the span of the attempt at b. f is its failure, or nil if it had a response.
func (x *Exchange) endAttemptSpan(b *upstream.Backend, f *Failure, grpcStatus string) {
	if !x.trace.Sampled() {
		return
	}
	spec := b.Spec()
	s := tracing.AttemptSpan{
		Number: x.attempt.number, Method: x.Request.MethodName(), Path: x.forwardedPath(), Address: b.Address(),
		Host: cmp.Or(spec.Socket, spec.Host), Port: spec.Port, Secure: spec.TLS != nil, GRPCStatus: grpcStatus,
	}
	if f == nil || x.result.headSent {
		s.Status = x.Response.Status
	}
	s.Failure, s.Message = describeFailure(f)
	x.trace.EndAttempt(&s)
}

// endTrace ends the spans of the request. f is its failure, or nil.
func (x *Exchange) endTrace(f *Failure, grpcStatus int) {
	trace := x.trace
	if !trace.Sampled() {
		x.trace = nil
		trace.End(nil)
		return
	}
	r := &x.Request
	s := tracing.RequestSpan{
		Method: r.MethodName(), Scheme: x.client.Scheme, Host: http1.WithoutPort(x.client.Host), Path: x.target.path, UserAgent: r.Get(http1.UserAgent),
		RequestID: x.client.RequestID, Version: x.downstream.Version(), Client: x.client.RealIP.String(), Listener: model.ShownListener(x.table.Listener),
		Status: x.result.status,
	}
	if s.Path == nil {
		s.Path = r.Path()
	}
	if x.route != nil {
		s.Rule, s.Route = x.route.path, x.route.name
	}
	if grpcStatus >= 0 {
		s.GRPCStatus = model.GRPCStatuses[grpcStatus]
	}
	if trace.InAttempt() {
		x.endAttemptSpan(x.attempt.backend, f, s.GRPCStatus)
	}
	if f == nil || f.Class != ClassClient || x.result.status/100 != 4 { // a refused request is the client's error, not the server's
		s.Failure, s.Message = describeFailure(f)
	}
	x.trace = nil
	trace.End(&s)
}

// describeFailure returns the kind of a failure and its cause. They are empty for nil.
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
