package http3conn

import (
	"bufio"

	"github.com/pyserve/pyserve/node/downstream/multiplex"
	"github.com/pyserve/pyserve/node/downstream/requesthead"
	"github.com/pyserve/pyserve/node/proxy"
)

// readerSize is the size of the buffer for frames. It holds a usual header section. Bodies are read past it.
const readerSize = 4 << 10

// reader has what is needed to read a header section. It is pooled.
type reader struct {
	frames  frames
	section []byte // the encoded fields of the current HEADERS frame
	head    requesthead.Builder
	trailer requesthead.Trailers
}

func newReader() *reader { return &reader{frames: frames{in: bufio.NewReaderSize(nil, readerSize)}} }

// release returns the reader to the pool, unless its buffers have grown too large.
func (s *Server) releaseReader(r *reader) {
	r.frames.in.Reset(nil)
	r.frames.kind, r.frames.left, r.section = 0, 0, r.section[:0]
	r.head.Reset()
	r.trailer.Reset()
	if cap(r.section) <= readerSize && r.head.Memory() <= 2*readerSize {
		s.readers.Put(r)
	}
}

// input has what a request needs once its head has come. It is pooled.
type input struct {
	x        multiplex.Exchange
	early    []byte // the beginning of the body, which was read before the request was handled
	given    bool   // the exchange has early
	unframed bool   // the body is returned without chunk framing
	last     []byte // early, framed as a chunk
	wire     []byte // frames for the client
}

// releaseInput returns an input to the pool, unless its buffers have grown too large.
func (s *Server) releaseInput(in *input) {
	in.early, in.given, in.unframed = in.early[:0], false, false
	if in.x.Detach() && max(cap(in.early), cap(in.last), cap(in.wire)) <= proxy.MaxPooledSize {
		s.inputs.Put(in)
	}
}
