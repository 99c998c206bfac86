package http3conn

import (
	"bufio"

	"github.com/pyserve/pyserve/node/downstream/multiplex"
	"github.com/pyserve/pyserve/node/downstream/requesthead"
	"github.com/pyserve/pyserve/node/proxy"
)

// readerSize is the size of the frame buffer, which fits a typical header section. Large body reads bypass
// it.
const readerSize = 4 << 10

// reader holds the pooled state for reading a header section.
type reader struct {
	frames  frames
	section []byte // payload of the current HEADERS frame
	head    requesthead.Builder
	trailer requesthead.Trailers
}

func newReader() *reader { return &reader{frames: frames{in: bufio.NewReaderSize(nil, readerSize)}} }

// releaseReader returns r to the pool, unless its buffers have grown too large.
func (s *Server) releaseReader(r *reader) {
	r.frames.in.Reset(nil)
	r.frames.kind, r.frames.left, r.section = 0, 0, r.section[:0]
	r.head.Reset()
	r.trailer.Reset()
	if cap(r.section) <= readerSize && r.head.Memory() <= 2*readerSize {
		s.readers.Put(r)
	}
}

// input holds the pooled state that a request needs once its headers have arrived.
type input struct {
	x        multiplex.Exchange
	early    []byte // start of the body, read before the request was handled
	given    bool   // whether early was passed to the exchange
	unframed bool   // return the body without chunk framing
	last     []byte // early, framed as a chunk
	wire     []byte // outgoing frames
}

// releaseInput returns an input to the pool, unless its buffers have grown too large.
func (s *Server) releaseInput(in *input) {
	in.early, in.given, in.unframed = in.early[:0], false, false
	if in.x.Detach() && max(cap(in.early), cap(in.last), cap(in.wire)) <= proxy.MaxPooledSize {
		s.inputs.Put(in)
	}
}
