package http1

// chunkEnd validates the CRLF that follows chunk data.
func chunkEnd(buf []byte) Reason {
	if len(buf) == 0 {
		return needMore
	}
	return endOfLine(buf, 0, ChunkOverrun)
}

// maxSizeDigits is the number of hex digits in a 64-bit size.
const maxSizeDigits = 16

// chunkLine parses a chunk header and returns the chunk size and the header's length n, including CRLF (RFC 9112
// section 7.1). plain reports whether the header matches the output of AppendChunkHeader, ignoring case.
//
// In requests, whitespace is rejected after the size and around ";" and "=", although the RFC asks recipients to
// accept it around ";" and "=".
func chunkLine(buf []byte, tolerant bool) (size int64, n int, plain bool, r Reason) {
	window := buf[:min(len(buf), MaxChunkLine)]
	i := 0
	for i < len(window) && is(window[i], isHex) {
		if i == maxSizeDigits || size > (1<<63-1)>>4 {
			return 0, 0, false, ChunkSizeOverflow
		}
		size = size<<4 | int64(unhex(window[i]))
		i++
	}
	end, r := i, needMore
	switch {
	case i == len(window):
	case i == 0:
		return 0, 0, false, BadChunkSize
	case tolerant:
		end, r = tolerantExtensions(window, i)
	default:
		if end, r = extensions(window, i); r == none && end == i {
			r = endOfLine(window, end, BadChunkSize)
		}
	}
	switch {
	case r == needMore && len(buf) >= MaxChunkLine:
		return 0, 0, false, ChunkLineTooLong
	case r != none:
		return 0, 0, false, r
	}
	return size, end + 2, end == i && (i == 1 || window[0] != '0'), none
}

// tolerantExtensions is the lenient variant of extensions, used for backends. It accepts whitespace after the
// size and any text after a semicolon.
func tolerantExtensions(b []byte, i int) (end int, r Reason) {
	for i < len(b) && isBlank(b[i]) {
		i++
	}
	other := BadChunkSize
	if i < len(b) && b[i] == ';' {
		other = BadChunkExtension
		for i < len(b) && is(b[i], inValue) {
			i++
		}
	}
	if i == len(b) {
		return 0, needMore
	}
	return i, endOfLine(b, i, other)
}

// extensions validates the chunk extensions from i to the end of the line (RFC 9112 section 7.1.1). They are
// hop-by-hop and otherwise ignored.
func extensions(b []byte, i int) (end int, r Reason) {
	if b[i] != ';' {
		return i, none
	}
	for {
		start := i + 1
		if i = skipToken(b, start); i == len(b) {
			return 0, needMore
		}
		if i == start {
			if r = endOfLine(b, i, BadChunkExtension); r == none {
				r = BadChunkExtension
			}
			return 0, r
		}
		if b[i] == '=' {
			if i, r = extensionValue(b, i+1); r != none {
				return 0, r
			}
		}
		if b[i] != ';' {
			return i, endOfLine(b, i, BadChunkExtension)
		}
	}
}

// extensionValue reads a token or a quoted string and returns the index after it, which is less than len(b).
func extensionValue(b []byte, i int) (end int, r Reason) {
	if i == len(b) {
		return 0, needMore
	}
	if b[i] == '"' {
		return quotedString(b, i+1)
	}
	start := i
	if i = skipToken(b, i); i == len(b) {
		return 0, needMore
	}
	if i == start {
		return 0, BadChunkExtension
	}
	return i, none
}

// quotedString reads up to and including the closing quote (RFC 9110 section 5.6.4). The string cannot contain a line
// break.
func quotedString(b []byte, i int) (end int, r Reason) {
	for ; i < len(b); i++ {
		switch c := b[i]; {
		case c == '"' && i+1 < len(b):
			return i + 1, none
		case c == '"':
			return 0, needMore
		case c == '\\' && i+1 == len(b):
			return 0, needMore
		case c == '\\':
			i++
		}
		if !is(b[i], inValue) {
			return 0, BadChunkExtension
		}
	}
	return 0, needMore
}

const (
	// forbiddenTrailers would change the framing or the target host. They are rejected.
	forbiddenTrailers set = 1<<ContentLength | 1<<Host | 1<<TransferEncoding
	// hopTrailers are dropped in both directions. Other response trailers are forwarded: gRPC metadata can
	// have any name.
	hopTrailers = alwaysHop | 1<<Trailer
	// unsafeRequestTrailers are the headers in RFC 9110 section 6.5.1 and those that identify the client. A
	// backend that merges trailers into the headers would trust them.
	unsafeRequestTrailers set = 1<<Authorization | 1<<CacheControl | 1<<ContentEncoding | 1<<ContentRange | 1<<ContentType |
		1<<Cookie | 1<<Date | 1<<Expect | 1<<Forwarded | 1<<Location | 1<<MaxForwards | 1<<RetryAfter | 1<<SetCookie |
		1<<Vary | 1<<WWWAuthenticate | 1<<XForwardedFor | 1<<XForwardedHost | 1<<XForwardedOther |
		1<<XForwardedPort | 1<<XForwardedProto | 1<<XRealIP | 1<<XRequestID | 1<<Lookalike
)

// trailerSection consumes the complete trailers and the empty line after them.
func (b *Body) trailerSection(buf []byte) (int, Reason) {
	t, most := &b.trailer, MaxTrailer
	if t.tolerant {
		most = MaxHead // gRPC servers send error details in trailers
	}
	window := buf[:min(len(buf), most)]
	if t.isIncomplete(window, most) {
		return 0, needMore
	}
	for {
		r := t.line(window, MaxTrailers, TooManyTrailers)
		switch {
		case r == endOfSection:
			t.buf, b.phase = window[:t.next:t.next], ended
			b.markTrailers()
			return t.next, none
		case r == needMore:
			if r = t.orIncomplete(r, window, most, TrailerTooLong); r == none {
				r = needMore
			}
			return 0, r
		case r != none:
			return 0, r
		}
		if forbiddenTrailers.has(t.list[len(t.list)-1].ID) {
			return 0, ForbiddenTrailer
		}
	}
}

func (b *Body) markTrailers() {
	drop := hopTrailers | b.connectionFields
	if isRequest := !b.trailer.tolerant; isRequest {
		drop |= unsafeRequestTrailers
	}
	for i := range b.trailer.list {
		f := &b.trailer.list[i]
		f.Hop = f.ID != Other && drop.has(f.ID) || b.isOption(b.trailer.Name(i)) || b.isReserved(b.trailer.Name(i))
	}
}

func (b *Body) isReserved(name []byte) bool {
	for _, reserved := range b.reserved {
		if len(name) == len(reserved) && looksLike(name, reserved) {
			return true
		}
	}
	return false
}

// isOption reports whether the Connection header lists name. It applies only to header names without a
// well-known ID.
func (b *Body) isOption(name []byte) bool {
	for option, rest := NextElement(b.options); option != nil; option, rest = NextElement(rest) {
		if equalFoldBytes(option, name) {
			return true
		}
	}
	return false
}
