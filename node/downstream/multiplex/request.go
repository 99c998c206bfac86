package multiplex

import (
	"cmp"
	"errors"
	"net/http"
	"time"

	"github.com/pyserve/pyserve/node/downstream/requesthead"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// WriteTimeout is the timeout for writing 1xx responses, proxy-generated responses and tunnel response
// headers.
const WriteTimeout = 10 * time.Second

// Exchange is a stream's proxy exchange plus the buffers for converting to and from HTTP/1. Exchanges are
// pooled.
type Exchange struct {
	*proxy.Exchange

	buf       []byte // request head in HTTP/1 format, followed by the most recent piece of the body
	headEnd   int
	last      []byte // final chunk and trailers of a chunked body
	lines     []byte // response header or trailer lines
	handshake requesthead.Handshake
}

// NewExchange returns an exchange that is not attached to a stream.
func NewExchange(p *proxy.Proxy) Exchange {
	return Exchange{Exchange: p.NewExchange(), buf: make([]byte, proxy.ClientBufferSize),
		lines: make([]byte, 0, proxy.HeadBufferSize)}
}

// Detach is like [proxy.Exchange.Detach].
func (x *Exchange) Detach() bool {
	x.handshake = requesthead.Handshake{}
	return x.Exchange.Detach() && max(cap(x.buf), cap(x.last), cap(x.lines)) <= proxy.MaxPooledSize
}

// Parse converts the request headers to HTTP/1 and parses them, so that a single parser rejects ambiguous
// requests for all protocols (RFC 9113 and RFC 9114, section 10.3). length is the body size, or
// requesthead.Unknown. A rejected request is still parsed, for use in the error response.
func (x *Exchange) Parse(head *requesthead.Builder, length int64) error {
	out, rejected := head.Finish(x.buf[:0], length)
	switch {
	case errors.Is(rejected, requesthead.ErrMalformed):
		return rejected
	case rejected == nil && head.Protocol() != nil:
		out, rejected = x.handshake.Append(out, head.Protocol())
	}
	out = http1.AppendHeadEnd(out)
	x.buf, x.headEnd = out[:cap(out)], len(out)
	x.Request.Reset()
	n, err := x.Request.Parse(out)
	if err == nil && n != len(out) {
		err = http1.BadRequestLine // embedded second head; package requesthead prevents this
	}
	if err != nil {
		x.Request.Reset() // a partly parsed head is unusable
	}
	return cmp.Or(rejected, err)
}

// Serve handles the request, or rejects it if parseErr is non-nil. ok is false if the stream must be reset
// without a response.
func (x *Exchange) Serve(parseErr error) (_ *proxy.Failure, ok bool) {
	if parseErr == nil {
		return x.Handle(), true
	}
	if reason, ok := errors.AsType[http1.Reason](parseErr); ok {
		x.Meter.Rejected(meter.Client, int(reason))
		return x.Reject(reason.Status(), "The request is invalid: "+reason.String()+".", parseErr, nil), true
	}
	if errors.Is(parseErr, requesthead.ErrProtocol) {
		return x.Reject(http.StatusNotImplemented, "Extended CONNECT is supported only for WebSocket.", parseErr, nil), true
	}
	return nil, false
}

// BodyBuffer returns the buffer for reading the request body, excluding the space reserved for chunk framing.
func (x *Exchange) BodyBuffer() []byte {
	if len(x.buf)-x.headEnd < proxy.ClientBufferSize/2 {
		larger := make([]byte, x.headEnd+proxy.ClientBufferSize)
		copy(larger, x.buf[:x.headEnd])
		x.buf = larger
	}
	return x.buf[x.headEnd+http1.MaxChunkHeader : len(x.buf)-len("\r\n")]
}

// Chunk frames the first n bytes of BodyBuffer as a chunk. If trailers is non-nil, it also appends the final chunk
// and the trailers.
func (x *Exchange) Chunk(n int, trailers *requesthead.Trailers) (wire []byte, err error) {
	start := x.headEnd + http1.MaxChunkHeader
	begin, end := http1.PutChunkHeader(x.buf[:start], int64(n)), start+n
	if n > 0 {
		end += copy(x.buf[end:], "\r\n")
	}
	if trailers == nil {
		return x.buf[begin:end], nil
	}
	x.last, err = trailers.Finish(append(x.last[:0], x.buf[begin:end]...), &x.Request.Head)
	return x.last, err
}

// CheckSize returns an error if a request body of size bytes exceeds the route's limit.
func (x *Exchange) CheckSize(size int64) error {
	if limit := x.MaxBody(); limit > 0 && size > limit {
		return http1.BodyTooLong
	}
	return nil
}
