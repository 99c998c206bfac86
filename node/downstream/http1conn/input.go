package http1conn

import (
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// input is the pooled state that a connection holds only during a request: the exchange and its buffers. The
// parsed head points into buf, and keeps pointing to the old array when buf grows.
type input struct {
	x       *proxy.Exchange
	buf     []byte
	filled  int // valid bytes in buf
	headEnd int
	next    int // start of the unread body
	end     int // end of the body, once reached; preserved by rewind
	body    http1.Body
	dechunk bool   // strip chunk framing from the body
	scratch []byte // last chunk and trailers
	out     []byte // response head
}

// initialBufferSize is large enough for a typical request without a body. If buffers started at full size, a
// burst of such requests would leave one full-size buffer per request in the pool.
const initialBufferSize = 4 << 10

func newInput(p *proxy.Proxy) *input {
	return &input{x: p.NewExchange(), buf: make([]byte, initialBufferSize), out: make([]byte, 0, proxy.HeadBufferSize)}
}

// expand replaces the initial buffer with a full-size one, which the input keeps when it returns to the pool.
func (in *input) expand() {
	if len(in.buf) == initialBufferSize {
		in.reserve(proxy.ClientBufferSize)
	}
}

// rewind returns to the start of the body.
func (in *input) rewind(h *http1.Head, maxBody int64) {
	in.next = in.headEnd
	in.body.Reset(h)
	if maxBody > 0 {
		in.body.Limit(maxBody)
	}
}

// buffered returns the next buffered body bytes, or nil, without blocking. done is true at the end of the
// body. The bytes are valid until the next call.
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
		// NextRaw omits the last chunk if there are trailers.
		in.scratch = http1.AppendTrailers(in.scratch[:0], in.body.Trailer())
		wire = in.scratch
	}
	return wire, done, nil
}

// compact moves the unread body to just after the head, leaving room for at least one trailer section.
func (in *input) compact() {
	rest := in.buf[in.next:in.filled]
	if len(in.buf)-in.headEnd < len(rest)+http1.MaxTrailer {
		in.growTo(in.headEnd + len(rest) + proxy.ClientBufferSize)
	}
	in.next, in.end, in.filled = in.headEnd, in.headEnd, in.headEnd+copy(in.buf[in.headEnd:], rest)
}

// growTo reallocates in.buf with the given size, keeping only the request head.
func (in *input) growTo(size int) {
	larger := make([]byte, size)
	copy(larger, in.buf[:in.headEnd])
	in.buf = larger
}

// double doubles the size of buf.
func (in *input) double() { in.reserve(2 * len(in.buf)) }

// reserve reallocates buf with the given size, keeping its contents.
func (in *input) reserve(size int) {
	larger := make([]byte, size)
	copy(larger, in.buf[:in.filled])
	in.buf = larger
}
