package http1

// Framing specifies how a body is delimited.
type Framing uint8

const (
	// None means that there is no body.
	None Framing = iota
	// Length means that the body is ContentLength bytes long, at least one.
	Length
	// Chunked means that the body uses the chunked transfer coding.
	Chunked
	// UntilClose means that the body extends to EOF. It applies only to responses.
	UntilClose
)

// Head is the common part of requests and responses. It is complete once Parse returns a positive length.
//
// Field.Hop is set for hop-by-hop headers (RFC 9110 section 7.6.1): Connection, Keep-Alive, Proxy-Connection,
// TE, Transfer-Encoding, Upgrade, HTTP2-Settings and any header listed in Connection. It is also set for
// Proxy-Authenticate, Proxy-Authorization and Proxy-Authentication-Info (section 11.7), and for underscore
// variants of any of these headers or of Host or Content-Length. Only attackers send such variants.
//
// Field.Hop is not set for Trailer. It is not set for Host or Content-Length even if Connection lists them,
// because callers regenerate both.
type Head struct {
	Fields

	// Minor is 0 for HTTP/1.0, and 1 for HTTP/1.1 and any later HTTP/1 version (RFC 9110 section 2.5).
	Minor uint8
	// Framing is the framing of the body. It is None if Content-Length is 0.
	Framing Framing
	// ContentLength is the declared length, or -1 if absent. A 304 response or a response to HEAD may declare a
	// length but has no body.
	ContentLength int64
	// KeepAlive reports whether the connection can be reused after this message.
	KeepAlive bool
	// Upgrade reports whether Connection contains "upgrade" and an Upgrade header is present. It is always
	// false for HTTP/1.0.
	Upgrade bool
	// WebSocket reports whether the Upgrade header offers "websocket".
	WebSocket bool
	// TakesTrailers reports whether TE contains "trailers" (RFC 9110 section 10.1.4). It is always false for HTTP/1.0.
	TakesTrailers bool
	// ExpectContinue reports whether the client waits for a 100 response before it sends the body. It is always false
	// for HTTP/1.0.
	ExpectContinue bool

	reserved    []string // see Reserve
	named       set      // known headers listed in Connection
	options     []span   // other Connection options, except "close"
	optionCount int
	close       bool
	hasLength   bool
	length      span // the value of Content-Length
	websocket   bool
	bodiless    bool // the message has no body, regardless of its headers (RFC 9112 section 6.3)
	started     bool // the start line has been parsed
	failed      Reason
}

// span is a byte range in the buffer.
type span struct{ start, end uint32 }

func (f *Fields) bytes(s span) []byte { return f.buf[s.start:s.end:s.end] }

func (h *Head) reset() {
	fields, options, reserved := h.Fields, h.options[:0], h.reserved[:0]
	fields.reset()
	*h = Head{Fields: fields, options: options, reserved: reserved}
}

const (
	// interpreted is the set of headers that the parser interprets to populate Head.
	interpreted set = 1<<Connection | 1<<ContentLength | 1<<Expect | 1<<Host | 1<<TE | 1<<TransferEncoding | 1<<Upgrade
	// alwaysHop are the headers that are hop-by-hop even if Connection does not list them.
	alwaysHop set = 1<<Connection | 1<<HTTP2Settings | 1<<KeepAlive | 1<<ProxyAuthenticate | 1<<ProxyAuthenticationInfo |
		1<<ProxyAuthorization | 1<<ProxyConnection | 1<<TE | 1<<TransferEncoding | 1<<Upgrade
	// rewritten are the headers that are kept even if Connection lists them, because callers regenerate them.
	rewritten set = 1<<Host | 1<<ContentLength
)

// parseFields parses header lines until the end of the head or the end of buf.
func (h *Head) parseFields(buf []byte, request bool) Reason {
	for {
		if r := h.line(buf, MaxFields, TooManyFields); r != none {
			return r
		}
		f := &h.list[len(h.list)-1]
		f.Hop = f.Hop || alwaysHop.has(f.ID)
		if interpreted.has(f.ID) {
			if r := h.interpret(buf, f, request); r != none {
				return r
			}
		}
	}
}

// interpret updates the head's properties from one header.
func (h *Head) interpret(buf []byte, f *Field, request bool) Reason {
	value := buf[f.value:f.valueEnd]
	switch f.ID {
	case Connection:
		r := h.parseConnection(value, f.value)
		if r == BadConnection && h.tolerant {
			h.close, r = true, none
		}
		return r
	case ContentLength:
		if h.tolerant {
			return h.parseContentLengths(buf, f)
		}
		return h.parseContentLength(buf, f)
	case TransferEncoding:
		return h.parseTransferEncoding(value)
	case Upgrade:
		if r := h.parseUpgrade(value); !h.tolerant {
			return r
		}
	case TE:
		h.parseTE(value)
	case Host:
		if request && h.repeated(Host) {
			return DuplicateHost
		}
	case Expect:
		if request {
			return h.parseExpect(value)
		}
	}
	return none
}

// repeated reports whether the last header duplicates an earlier one with the same ID.
func (h *Head) repeated(id ID) bool { return h.Find(id, 0) < len(h.list)-1 }

// parseConnection parses a Connection value that starts at offset at.
func (h *Head) parseConnection(value []byte, at uint32) Reason {
	for i := 0; i < len(value); {
		if value[i] == ',' || isBlank(value[i]) {
			i++
			continue
		}
		end := skipToken(value, i)
		after := end
		for after < len(value) && isBlank(value[after]) {
			after++
		}
		if end == i || after < len(value) && value[after] != ',' {
			return BadConnection
		}
		if h.optionCount++; h.optionCount > MaxOptions {
			return TooManyOptions
		}
		h.addOption(value[i:end], span{at + uint32(i), at + uint32(end)})
		i = after
	}
	return none
}

func (h *Head) addOption(option []byte, where span) {
	if EqualFold(option, "close") {
		h.close = true
		return
	}
	// XForwardedOther covers several names, so it does not identify the header.
	if id := identify(option); id != Other && id != XForwardedOther {
		h.named |= 1 << id
		return
	}
	h.options = append(h.options, where)
}

// parseContentLength parses Content-Length (RFC 9110 section 8.6). Repeated headers must be byte-identical.
func (h *Head) parseContentLength(buf []byte, f *Field) Reason {
	value := buf[f.value:f.valueEnd]
	if h.hasLength {
		if string(value) != string(buf[h.length.start:h.length.end]) {
			return DifferingContentLengths
		}
		return none
	}
	n, r := parseLength(value)
	if r == none {
		h.ContentLength, h.length, h.hasLength = n, span{f.value, f.valueEnd}, true
	}
	return r
}

// parseContentLengths is the lenient variant of parseContentLength. Backends may repeat the length within one
// header (RFC 9110 section 8.6), so it truncates the value to the first length.
func (h *Head) parseContentLengths(buf []byte, f *Field) Reason {
	value := buf[f.value:f.valueEnd]
	first, rest := NextElement(value)
	if len(first) == 0 || value[0] == ',' {
		return BadContentLength
	}
	for element, rest := NextElement(rest); element != nil; element, rest = NextElement(rest) {
		if string(element) != string(first) {
			return DifferingContentLengths
		}
	}
	if len(first) < len(value) {
		f.valueEnd, f.tidy = f.value+uint32(len(first)), false
	}
	return h.parseContentLength(buf, f)
}

func parseLength(value []byte) (n int64, r Reason) {
	if len(value) == 0 {
		return 0, BadContentLength
	}
	const most = 1<<63 - 1
	for _, c := range value {
		if !is(c, isDigit) {
			return 0, BadContentLength
		}
		d := int64(c - '0')
		if n > (most-d)/10 {
			r, n = ContentLengthOverflow, 0 // keep scanning; an invalid digit takes precedence
		}
		n = n*10 + d
	}
	return n, r
}

// parseTransferEncoding parses Transfer-Encoding. Only "chunked" is supported; other values are parsed only
// to classify the error.
func (h *Head) parseTransferEncoding(value []byte) Reason {
	switch {
	case h.Minor == 0:
		return CodingInHTTP10
	case h.repeated(TransferEncoding):
		return RepeatedCoding
	case EqualFold(value, "chunked"):
		return none
	}
	seen, last, unknown := 0, false, false
	for element, rest := NextElement(value); element != nil; element, rest = NextElement(rest) {
		end := skipToken(element, 0)
		if end == 0 || end < len(element) && element[end] != ';' && !isBlank(element[end]) {
			return BadCoding
		}
		if last = EqualFold(element[:end], "chunked"); last {
			seen++
		} else {
			unknown = true
		}
	}
	switch {
	case seen > 1:
		return ChunkedTwice
	case seen == 1 && !last:
		return ChunkedNotLast
	case unknown:
		return UnknownCoding
	}
	return BadCoding // empty, or "chunked" with parameters or empty elements
}

// parseUpgrade reads Upgrade (RFC 9110 section 7.8), a list of names with optional versions.
func (h *Head) parseUpgrade(value []byte) Reason {
	for element, rest := NextElement(value); element != nil; element, rest = NextElement(rest) {
		end := skipToken(element, 0)
		if end == 0 || end < len(element) && (element[end] != '/' || !isToken(element[end+1:])) {
			return BadUpgrade
		}
		h.Upgrade = true // finish also checks Connection and the version
		h.websocket = h.websocket || EqualFold(element, "websocket")
	}
	return none
}

func (h *Head) parseTE(value []byte) {
	for element, rest := NextElement(value); element != nil; element, rest = NextElement(rest) {
		h.TakesTrailers = h.TakesTrailers || h.Minor > 0 && EqualFold(element, "trailers")
	}
}

// parseExpect reads Expect. It ignores 100-continue from HTTP/1.0 clients (RFC 9110 section 10.1.1).
func (h *Head) parseExpect(value []byte) Reason {
	if !EqualFold(value, "100-continue") {
		return UnknownExpectation
	}
	h.ExpectContinue = h.Minor > 0
	return none
}

// finish sets the properties that depend on the complete head.
func (h *Head) finish(buf []byte) Reason {
	h.buf = buf
	switch {
	case h.hasLength && h.Has(TransferEncoding) && !h.bodiless:
		return CodingWithLength
	case !h.hasLength:
		h.ContentLength = -1
	}
	h.KeepAlive = !h.close && (h.Minor > 0 || h.named.has(KeepAlive))
	h.Upgrade = h.Upgrade && h.Minor > 0 && h.named.has(Upgrade)
	h.WebSocket = h.Upgrade && h.websocket
	if h.named&^(alwaysHop|rewritten) != 0 || len(h.options) > 0 {
		h.markNamed()
	}
	return none
}

// markNamed sets Hop on the headers listed in Connection. MaxOptions and MaxFields bound its cost.
func (h *Head) markNamed() {
	for i := range h.list {
		f := &h.list[i]
		f.Hop = f.Hop || (h.named &^ rewritten).has(f.ID) || h.isOption(h.Name(i))
	}
}

// isOption reports whether the Connection header lists name. It applies only to header names without a
// well-known ID.
func (h *Head) isOption(name []byte) bool {
	for _, o := range h.options {
		if int(o.end-o.start) == len(name) && equalFoldBytes(h.bytes(o), name) {
			return true
		}
	}
	return false
}
