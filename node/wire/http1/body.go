package http1

// Body decodes body framing. It accepts input in pieces of any size and returns subslices without copying.
// The zero value is a finished body.
//
// Until Done, call Next with the available bytes, use data, and discard the first n bytes. If n is 0, more
// input is needed. Pass unconsumed bytes again in the next call. A buffer of MaxTrailer bytes is always large
// enough for a request, and MaxHead bytes for a response.
type Body struct {
	framing Framing
	phase   phase
	failed  Reason
	left    int64 // data bytes remaining in the body or chunk
	excess  int64 // see tooMuchOverhead
	room    int64 // data bytes still allowed, or -1 if unlimited

	trailer Fields
	// connectionFields and options are the names listed in Connection. They are copied because the head may
	// be overwritten before the trailers arrive.
	connectionFields set
	options          []byte   // each name is followed by a comma
	reserved         []string // see Head.Reserve

	header [MaxChunkHeader]byte // replaces the received chunk header in NextRaw
}

// phase is the position within the framing.
type phase uint8

const (
	ended phase = iota
	inData
	// The following phases apply only to chunked bodies, where inData means inside a chunk.
	atSize
	atChunkEnd
	inTrailer
)

// Reset prepares b for the body that follows h, reusing b's memory. h must be complete and is not retained.
func (b *Body) Reset(h *Head) {
	b.trailer.reset()
	b.trailer.tolerant = h.tolerant
	b.framing, b.phase, b.failed, b.left, b.excess, b.room = h.Framing, ended, none, 0, 0, -1
	b.connectionFields, b.options, b.reserved = h.named, b.options[:0], b.reserved[:0]
	switch h.Framing {
	case Length:
		if b.left = h.ContentLength; b.left > 0 {
			b.phase = inData
		}
	case UntilClose:
		b.phase = inData
	case Chunked:
		b.phase = atSize
		for _, o := range h.options {
			b.options = append(append(b.options, h.bytes(o)...), ',')
		}
		b.reserved = append(b.reserved, h.reserved...)
	}
}

// Limit caps a chunked body's data at limit bytes. Call it before Next. A chunk that would exceed the limit
// fails with BodyTooLong. Other framings declare their length in the head.
func (b *Body) Limit(limit int64) { b.room = limit }

// Done reports whether the body and its trailers have been fully consumed.
func (b *Body) Done() bool { return b.phase == ended }

// Trailer returns the trailers (RFC 9110 section 6.5) after Done. They alias the buffer last passed to Next.
// Field.Hop marks trailers that must not be forwarded: hop-by-hop headers, those listed in Connection, and in
// requests the routing, authentication and content headers, which some backends merge into the head (section
// 6.5.1).
func (b *Body) Trailer() *Fields { return &b.trailer }

// Left returns the number of data bytes remaining in the body or current chunk, or -1 if the body extends to
// EOF. The caller may transfer them without Next, for example with splice, and then call Skip.
func (b *Body) Left() int64 {
	if b.framing == UntilClose && b.phase == inData {
		return -1
	}
	return b.left
}

// Skip records that the caller has transferred n bytes of data, at most Left, without Next.
func (b *Body) Skip(n int64) {
	if b.phase != inData || b.framing == UntilClose {
		return
	}
	if b.left -= n; b.left <= 0 {
		b.left = 0
		b.endData()
	}
}

// endData advances the parser's phase after the last byte of a body or chunk has been read.
func (b *Body) endData() {
	if b.phase = ended; b.framing == Chunked {
		b.phase = atChunkEnd
	}
}

// EOF records that the connection has closed. It returns nil if the body is complete, and otherwise Truncated
// or an earlier error.
func (b *Body) EOF() error {
	if b.failed != none {
		return b.failed
	}
	if b.phase != ended && b.framing != UntilClose {
		return Truncated
	}
	b.phase = ended
	return nil
}

// Next consumes the first n bytes of buf and returns the data they contain, which may be empty even if n > 0.
// Errors are of type [Reason] and are permanent.
func (b *Body) Next(buf []byte) (data []byte, n int, err error) {
	if b.failed != none {
		return nil, 0, b.failed
	}
	for b.phase != ended {
		if b.phase == inData {
			data = b.take(buf[n:])
			return data, n + len(data), nil
		}
		size, reason := b.readFraming(buf[n:])
		if reason != none {
			return nil, n, b.fail(reason, n)
		}
		n += size
	}
	return nil, n, nil
}

// fail records r after n bytes were consumed. If n > 0, the error is deferred to the next call so that the
// data is not lost.
func (b *Body) fail(r Reason, n int) error {
	if r == none || r == needMore {
		return nil
	}
	if b.failed = r; n > 0 {
		return nil
	}
	return r
}

// take consumes and returns the body bytes at the start of buf, up to the end of the current chunk or of the
// body.
func (b *Body) take(buf []byte) []byte {
	if b.framing == UntilClose {
		return buf
	}
	data := buf[:min(int64(len(buf)), b.left)]
	if b.left -= int64(len(data)); b.left == 0 {
		b.endData()
	}
	return data
}

// readFraming consumes one element of the chunked framing and returns its length.
func (b *Body) readFraming(buf []byte) (int, Reason) {
	switch b.phase {
	case atChunkEnd:
		r := chunkEnd(buf)
		if r == none {
			b.phase = atSize
		}
		return len("\r\n"), r
	case atSize:
		size, n, _, r := chunkLine(buf, b.trailer.tolerant)
		if r == none {
			r = b.beginChunk(size, n)
		}
		return n, r
	}
	return b.trailerSection(buf)
}

// beginChunk starts a chunk whose header is lineSize bytes long.
func (b *Body) beginChunk(size int64, lineSize int) Reason {
	if b.tooMuchOverhead(size, lineSize) {
		return ChunkOverhead
	}
	if b.room >= 0 {
		if size > b.room {
			return BodyTooLong
		}
		b.room -= size
	}
	if b.left, b.phase = size, inData; size == 0 {
		b.phase = inTrailer
	}
	return none
}

// maxExcess is the maximum accumulated overhead of chunked framing, in bytes.
const maxExcess = 16 << 10

// tooMuchOverhead reports whether the chunked framing is much larger than the data. One-byte chunks are
// legitimate, but one-byte chunks with a kilobyte of extensions each are an attack (CVE-2023-39326). As in
// net/http, the permitted overhead is 16 bytes per chunk, plus twice the data size, plus maxExcess.
func (b *Body) tooMuchOverhead(size int64, lineSize int) bool {
	b.excess = max(b.excess+int64(lineSize)-16-2*min(size, maxExcess), 0)
	return b.excess > maxExcess
}

// NextRaw is like Next, but preserves the chunked framing for forwarding. raw consists of valid chunks
// without extensions, is usually a slice of buf, and is valid until the next call. It includes the end of the
// body unless there are trailers, in which case the caller writes the last chunk, the trailers and the final
// CRLF.
//
// For other framings NextRaw is equivalent to Next. The two must not be mixed on one body.
func (b *Body) NextRaw(buf []byte) (raw []byte, n int, err error) {
	if b.framing != Chunked {
		return b.Next(buf)
	}
	if b.failed != none {
		return nil, 0, b.failed
	}
	for b.phase != ended {
		var size int
		var own []byte
		var r Reason
		switch b.phase {
		case inData:
			if size = len(b.take(buf[n:])); size == 0 {
				r = needMore
			}
		case atSize:
			if size, own, r = b.rawSize(buf[n:], n == 0); own != nil && r == none {
				return own, size, nil
			}
		case inTrailer:
			size, r = b.readFraming(buf)
			return nil, size, b.fail(r, 0)
		default:
			size, r = b.readFraming(buf[n:])
		}
		if r != none {
			return buf[:n], n, b.fail(r, n)
		}
		n += size
	}
	return buf[:n], n, nil
}

// rawSize consumes a chunk header and, for the last chunk, the end of the body. own is a replacement chunk
// header, or nil if the original can be forwarded. Unless first is set, a chunk header that needs replacing is
// left for the next call.
func (b *Body) rawSize(buf []byte, first bool) (n int, own []byte, r Reason) {
	size, n, plain, r := chunkLine(buf, b.trailer.tolerant)
	switch {
	case r != none:
		return 0, nil, r
	case size == 0:
		return b.rawLast(buf, n, plain, first)
	case !plain && !first:
		return 0, nil, needMore
	}
	if !plain {
		own = AppendChunkHeader(b.header[:0], size)
	}
	return n, own, b.beginChunk(size, n)
}

// rawLast is like rawSize, but handles the last chunk, whose header is n bytes long. It looks ahead to detect
// trailers.
func (b *Body) rawLast(buf []byte, n int, plain, first bool) (_ int, own []byte, r Reason) {
	rest := buf[n:]
	if len(rest) == 0 || len(rest) == 1 && rest[0] == '\r' {
		return 0, nil, needMore
	}
	trailers := rest[0] != '\r' || rest[1] != '\n'
	if !first && (trailers || !plain) {
		return 0, nil, needMore
	}
	if r := b.beginChunk(0, n); r != none {
		return 0, nil, r
	}
	if trailers {
		return n, b.header[:0], none
	}
	b.phase = ended
	if !plain {
		own = append(b.header[:0], "0\r\n\r\n"...)
	}
	return n + len("\r\n"), own, none
}
