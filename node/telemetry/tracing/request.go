package tracing

import (
	"encoding/binary"
	"encoding/hex"
	"sync"
	"time"
)

// Policy decides which requests are traced. It is immutable and safe for concurrent use.
type Policy struct {
	exporter *Exporter
	// threshold is the sampling threshold. A trace is sampled if its ID's low 64 bits, shifted right by one,
	// are below it. As with OpenTelemetry's TraceIdRatioBased, services with equal ratios then select the
	// same traces.
	threshold uint64
	// continues is set if traces from trusted proxies are continued.
	continues bool
	requests  sync.Pool // holds *Request values
}

// NewPolicy returns a policy that samples new traces at the given ratio, between 0 and 1. If continues is true,
// requests from trusted proxies keep their trace and sampling decision.
func NewPolicy(e *Exporter, ratio float64, continues bool) *Policy {
	return &Policy{
		exporter: e, threshold: uint64(ratio * (1 << 63)), continues: continues,
		requests: sync.Pool{New: func() any { return &Request{} }},
	}
}

// Request holds a request's trace until End. It is not safe for concurrent use.
type Request struct {
	policy *Policy
	// spanContext identifies the server span.
	spanContext
	parent spanID // zero for a root span
	// linked is the caller's span, if the trace is not continued.
	linked  spanContext
	begun   time.Time
	attempt attempt
	spans   []byte // encoded spans of earlier attempts
	count   int
	body    []byte // scratch buffer for one span
	id      [2 * len(TraceID{})]byte
}

type attempt struct {
	id    spanID // zero between attempts
	begun time.Time
}

// Begin starts the server span. parent is the request's traceparent, or nil. A request from an untrusted client
// starts a new trace with a link to the client's span, so the client can neither force sampling nor add spans to
// other traces.
func (p *Policy) Begin(begun time.Time, parent []byte, trusted bool) *Request {
	r := p.requests.Get().(*Request)
	*r = Request{policy: p, begun: begun, spans: r.spans[:0], body: r.body[:0]}
	from, ok := parseParent(parent)
	if ok && trusted && p.continues {
		r.spanContext, r.parent = from, from.span
	} else {
		r.trace, r.linked = newTraceID(), from
		r.sampled = binary.BigEndian.Uint64(r.trace[8:])>>1 < p.threshold
	}
	r.span = newSpanID()
	hex.Encode(r.id[:], r.trace[:])
	return r
}

// Continues reports whether the trace began before this request. If so, tracestate is forwarded.
func (r *Request) Continues() bool { return r.parent != spanID{} }

// Sampled reports whether the spans are exported.
func (r *Request) Sampled() bool { return r.sampled }

// TraceID returns the trace ID in hex. It is valid until End.
func (r *Request) TraceID() []byte { return r.id[:] }

// AppendParent appends the traceparent value for the current attempt.
func (r *Request) AppendParent(out []byte) []byte {
	c := r.spanContext
	if r.attempt.id != (spanID{}) {
		c.span = r.attempt.id
	}
	return appendParent(out, c)
}

// BeginAttempt starts a client span.
func (r *Request) BeginAttempt() {
	r.attempt = attempt{id: newSpanID()}
	if r.sampled {
		r.attempt.begun = time.Now()
	}
}

// InAttempt reports whether an attempt is in progress.
func (r *Request) InAttempt() bool { return r.attempt.id != spanID{} }

// EndAttempt ends the span of the current attempt.
func (r *Request) EndAttempt(s *AttemptSpan) {
	if r.sampled {
		r.body = s.append(r.body[:0], r)
		r.add()
	}
	r.attempt = attempt{}
}

// End ends the server span and queues all spans. s may be nil if the request is not sampled. r must not be
// used afterwards.
func (r *Request) End(s *RequestSpan) {
	if r.sampled {
		r.body = s.append(r.body[:0], r)
		r.add()
		r.policy.exporter.add(r.spans, r.count)
	}
	if cap(r.spans) <= maxPooled {
		r.policy.requests.Put(r)
	}
}

// maxPooled is the maximum size of a pooled buffer. Requests with many attempts can grow larger buffers, which
// are not reused.
const maxPooled = 16 << 10

// add appends the encoded span in r.body to r.spans.
func (r *Request) add() {
	r.spans = appendMessage(r.spans, spansField, r.body)
	r.count++
}
