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

// WriteTimeout limits the sending of 1xx responses, generated responses and the head of a tunnel.
const WriteTimeout = 10 * time.Second

// Exchange is a stream's exchange, with the buffers that convert between HTTP/1 and the stream. It is pooled.
type Exchange struct {
	*proxy.Exchange

	buf       []byte // the request head in HTTP/1 format, followed by the last piece of the body
	headEnd   int
	last      []byte // the end of a chunked body
	lines     []byte // the response's header or trailer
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

// Parse converts the request's headers to HTTP/1 and parses them, so that one parser decides for all protocols what a
// backend could misread (RFC 9113 and RFC 9114, section 10.3). length is the size of the body, or requesthead.Unknown.
// The head of a rejected request is parsed too, for the error response.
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
		err = http1.BadRequestLine // a head within the head, which package requesthead prevents
	}
	if err != nil {
		x.Request.Reset() // a partly parsed head is unusable
	}
	return cmp.Or(rejected, err)
}

// Serve handles the request, or rejects it if parseErr is not nil. ok is false if the error calls for resetting the
// stream instead of a response.
func (x *Exchange) Serve(parseErr error) (_ *proxy.Failure, ok bool) {
	if parseErr == nil {
		return x.Handle(), true
	}
	if reason, ok := errors.AsType[http1.Reason](parseErr); ok {
		x.Meter.Rejected(meter.Client, int(reason))
		return x.Reject(reason.Status(), "The request is invalid: "+reason.String()+".", parseErr, nil), true
	}
	if errors.Is(parseErr, requesthead.ErrProtocol) {
		return x.Reject(http.StatusNotImplemented, "Only WebSocket is supported as a protocol of CONNECT.", parseErr, nil), true
	}
	return nil, false
}

// Room returns the buffer for a piece of the request body, which leaves space for chunk framing.
func (x *Exchange) Room() []byte {
	if len(x.buf)-x.headEnd < proxy.ClientBufferSize/2 {
		larger := make([]byte, x.headEnd+proxy.ClientBufferSize)
		copy(larger, x.buf[:x.headEnd])
		x.buf = larger
	}
	return x.buf[x.headEnd+http1.MaxChunkHeader : len(x.buf)-len("\r\n")]
}

// Chunk frames the first n bytes of Room as a chunk. If trailers is not nil, the body ends with them.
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
