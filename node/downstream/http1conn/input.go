package http1conn

import (
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// input is what an HTTP/1 connection has only while it has a request: the exchange, and what was read of the request. It is pooled.
// The parsed head points into buf, so that a larger buffer leaves the old one to it.
type input struct {
	x       *proxy.Exchange
	buf     []byte
	filled  int // bytes of buf
	headEnd int
	next    int // where the unread rest of the body begins
	end     int // of the body, once it was read to there; rewind keeps it
	body    http1.Body
	dechunk bool   // the body is returned without its chunk framing
	scratch []byte // a chunk with trailers
	out     []byte // the head that is written to the client
}

func newInput(p *proxy.Proxy) *input {
	return &input{x: p.NewExchange(), buf: make([]byte, proxy.ClientBufferSize), out: make([]byte, 0, proxy.HeadBufferSize)}
}

// rewind continues at the beginning of the body.
func (in *input) rewind(h *http1.Head, maxBody int64) {
	in.next = in.headEnd
	in.body.Reset(h)
	if maxBody > 0 {
		in.body.Limit(maxBody)
	}
}

// buffered returns the next body bytes that are already read, or nil. It does not block. done is true with the last of them. The bytes are
// valid until the next call.
func (in *input) buffered() (wire []byte, done bool, err error) {
	for n := -1; n != 0 && len(wire) == 0 && !in.body.Done(); {
		if in.dechunk {
			wire, n, err = in.body.Next(in.buf[in.next:in.filled])
		} else {
			wire, n, err = in.body.NextRaw(in.buf[in.next:in.filled])
		}
		in.next += n
		if err != nil {
			return nil, false, err
		}
	}
	if done = in.body.Done(); done {
		in.end = in.next
	}
	if done && !in.dechunk && in.body.Trailer().Len() > 0 {
		// NextRaw returns no bytes with the end of a body that has trailers.
		in.scratch = http1.AppendTrailers(in.scratch[:0], in.body.Trailer())
		wire = in.scratch
	}
	return wire, done, nil
}

// compact moves the unread rest of the body to the end of the head, with room for at least one trailer section behind it.
func (in *input) compact() {
	rest := in.buf[in.next:in.filled]
	if len(in.buf)-in.headEnd < len(rest)+http1.MaxTrailer {
		in.growTo(in.headEnd + len(rest) + proxy.ClientBufferSize)
	}
	in.next, in.end, in.filled = in.headEnd, in.headEnd, in.headEnd+copy(in.buf[in.headEnd:], rest)
}

// growTo replaces buf by one of size bytes that begins with the head.
func (in *input) growTo(size int) {
	larger := make([]byte, size)
	copy(larger, in.buf[:in.headEnd])
	in.buf = larger
}

// double replaces a full buf by one of twice the size.
func (in *input) double() { in.reserve(2 * len(in.buf)) }

// reserve replaces buf by one of size bytes.
func (in *input) reserve(size int) {
	larger := make([]byte, size)
	copy(larger, in.buf[:in.filled])
	in.buf = larger
}
