package tracing

import (
	"encoding/binary"
	"encoding/hex"
	"sync"
	"time"
)

// Policy decides which requests are traced. It does not change, and its methods may be called concurrently.
type Policy struct {
	exporter *Exporter
	// below is the bound for the second half of a trace ID, without its last bit. Sampling by the ID, as OpenTelemetry's TraceIdRatioBased does,
	// makes services with the same ratio choose the same traces.
	below uint64
	// continues is whether traces of trusted proxies are continued.
	continues bool
	requests  sync.Pool // of *Request
}

// NewPolicy returns a policy that samples a part of the new traces, from 0 to 1. If continues is true, a trusted proxy's traceparent has its
// trace continued, and decides whether it is sampled.
func NewPolicy(e *Exporter, part float64, continues bool) *Policy {
	return &Policy{exporter: e, below: uint64(part * (1 << 63)), continues: continues, requests: sync.Pool{New: func() any { return &Request{} }}}
}

// Request holds the trace of a request until End. One goroutine may use it.
type Request struct {
	policy *Policy
	// spanContext is that of the request's own span.
	spanContext
	parent spanID // zero: the request begins a trace
	// linked is the caller's span, if the trace is not continued.
	linked  spanContext
	begun   time.Time
	attempt attempt
	spans   []byte // encoded, of earlier attempts
	count   int
	body    []byte // for encoding a span
	id      [2 * len(TraceID{})]byte
}

type attempt struct {
	id    spanID // zero: there is none, or it has ended
	begun time.Time
}

// Begin begins the span of a request. parent is its traceparent, or nil. A client that is not trusted begins a new trace, so that it cannot decide
// what is sampled, nor add to other traces; the new trace has a link to its span.
func (p *Policy) Begin(begun time.Time, parent []byte, trusted bool) *Request {
	r := p.requests.Get().(*Request)
	*r = Request{policy: p, begun: begun, spans: r.spans[:0], body: r.body[:0]}
	from, ok := parseParent(parent)
	if ok && trusted && p.continues {
		r.trace, r.parent, r.sampled = from.trace, from.span, from.sampled
	} else {
		r.trace, r.linked = newTraceID(), from
		r.sampled = binary.BigEndian.Uint64(r.trace[8:])>>1 < p.below
	}
	r.span = newSpanID()
	hex.Encode(r.id[:], r.trace[:])
	return r
}

// Continues reports whether the trace began before this request. Its tracestate is forwarded then.
func (r *Request) Continues() bool { return r.parent != spanID{} }

// Sampled reports whether the spans are exported.
func (r *Request) Sampled() bool { return r.sampled }

// TraceID returns the ID of the trace in hexadecimal. It is valid until End.
func (r *Request) TraceID() []byte { return r.id[:] }

// AppendParent appends the traceparent for the backend of the current attempt.
func (r *Request) AppendParent(out []byte) []byte {
	c := r.spanContext
	if r.attempt.id != (spanID{}) {
		c.span = r.attempt.id
	}
	return appendParent(out, c)
}

// BeginAttempt begins the span of an attempt.
func (r *Request) BeginAttempt() {
	r.attempt = attempt{id: newSpanID()}
	if r.sampled {
		r.attempt.begun = time.Now()
	}
}

// InAttempt reports whether an attempt has not ended.
func (r *Request) InAttempt() bool { return r.attempt.id != spanID{} }

// EndAttempt ends the span of the current attempt.
func (r *Request) EndAttempt(s *AttemptSpan) {
	if r.sampled {
		r.body = s.append(r.body[:0], r)
		r.add()
	}
	r.attempt = attempt{}
}

// End ends the span of the request and queues all spans. s may be nil if the request is not sampled. The request must not be used afterwards.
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

// maxPooled is the size of the spans above which a Request is not used again. Requests with many attempts have more.
const maxPooled = 16 << 10

// add appends the span in body.
func (r *Request) add() {
	r.spans = appendMessage(r.spans, spansField, r.body)
	r.count++
}
