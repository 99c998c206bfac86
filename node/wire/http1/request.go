package http1

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"
)

// Method is a request method. The zero value represents any method without a constant; see [Request.MethodName].
type Method uint8

const (
	OtherMethod Method = iota
	GET
	HEAD
	POST
	PUT
	DELETE
	CONNECT
	OPTIONS
	TRACE
	PATCH
)

// methodOf returns the Method for name. Methods are case-sensitive (RFC 9110 section 9.1).
func methodOf(name []byte) Method {
	switch string(name) {
	case "GET":
		return GET
	case "HEAD":
		return HEAD
	case "POST":
		return POST
	case "PUT":
		return PUT
	case "DELETE":
		return DELETE
	case "CONNECT":
		return CONNECT
	case "OPTIONS":
		return OPTIONS
	case "TRACE":
		return TRACE
	case "PATCH":
		return PATCH
	}
	return OtherMethod
}

// Request is a request head. The zero value is ready to use.
type Request struct {
	Head
	Target

	Method Method

	method     span
	emptyLines int
}

// maxEmptyLines is the number of empty lines accepted before a request line (RFC 9112 section 2.2).
const maxEmptyLines = 2

// Reset prepares r for the next request, reusing its memory.
func (r *Request) Reset() {
	r.Head.reset()
	*r = Request{Head: r.Head}
}

// Clone returns a copy of a parsed request that shares no memory with r.
func (r *Request) Clone() Request {
	c := *r
	c.buf, c.list = bytes.Clone(r.buf), slices.Clone(r.list)
	c.reserved, c.options = slices.Clone(r.reserved), slices.Clone(r.options)
	return c
}

// Parse parses a request head. buf must contain all bytes since the start of the request, but may move
// between calls. Parse returns the length of the head, 0 if it is incomplete, or a [Reason]. Afterwards r
// refers to buf.
func (r *Request) Parse(buf []byte) (int, error) {
	if r.failed != none {
		return 0, r.failed
	}
	n, reason := r.parse(buf)
	r.failed = reason
	return n, asError(reason)
}

func (r *Request) parse(buf []byte) (int, Reason) {
	window := buf[:min(len(buf), MaxHead)]
	if r.isIncomplete(window, MaxHead) {
		return 0, none
	}
	if !r.started {
		if reason := r.requestLine(window); reason != none {
			return 0, r.orIncomplete(reason, window, MaxHead, HeadTooLong)
		}
		r.started = true
	}
	if reason := r.parseFields(window, true); reason != endOfSection {
		return 0, r.orIncomplete(reason, window, MaxHead, HeadTooLong)
	}
	if reason := r.finishRequest(window[:r.next:r.next]); reason != none {
		return 0, reason
	}
	return r.next, none
}

// requestLine parses the request line and the empty lines before it.
func (r *Request) requestLine(buf []byte) Reason {
	if reason := r.skipEmptyLines(buf); reason != none {
		return reason
	}
	start := r.next
	end := skipToken(buf[:min(len(buf), start+MaxMethod+1)], start)
	switch {
	case end-start > MaxMethod:
		return MethodTooLong
	case end == len(buf):
		return needMore
	case end == start || buf[end] != ' ':
		return methodError(buf, start, end)
	}
	target := end + 1
	targetEnd := skipVisible(buf[:min(len(buf), target+MaxTarget+1)], target)
	switch {
	case targetEnd-target > MaxTarget:
		return TargetTooLong
	case targetEnd == len(buf):
		return needMore
	case buf[targetEnd] != ' ' || targetEnd == target:
		return targetError(buf, target, targetEnd)
	}
	version, next, reason := parseVersion(buf, targetEnd+1)
	if reason == BadVersion && start == 0 {
		reason = versionError(buf, targetEnd+1)
	}
	if reason != none {
		return reason
	}
	r.method, r.Method = span{uint32(start), uint32(end)}, methodOf(buf[start:end])
	if version.major != 1 {
		if version == (httpVersion{2, 0}) && start == 0 && string(buf[:targetEnd]) == "PRI *" {
			return HTTP2Preface
		}
		return UnsupportedVersion
	}
	r.Minor = min(version.minor, 1)
	r.next = next
	return r.Target.parse(buf, span{uint32(target), uint32(targetEnd)}, r.Method)
}

// skipEmptyLines moves r.next to the request line.
func (r *Request) skipEmptyLines(buf []byte) Reason {
	for r.next < len(buf) && (buf[r.next] == '\r' || buf[r.next] == '\n') {
		if reason := endOfLine(buf, r.next, none); reason != none {
			return reason
		}
		if r.emptyLines++; r.emptyLines > maxEmptyLines {
			return EmptyLines
		}
		r.next += 2
	}
	if r.next == len(buf) {
		return needMore
	}
	return none
}

// methodError returns the Reason why buf[start:end] is not a valid method followed by a space.
func methodError(buf []byte, start, end int) Reason {
	switch c := buf[end]; {
	case end == start && c == 0x16: // a handshake record (RFC 8446 section 5.1)
		return TLSHandshake
	case end == start && c == 0 && string(buf[:start]) == "\r\n\r\n": // possibly a PROXY protocol version 2 header
		const rest = "\x00\r\nQUIT\n"
		switch got := string(buf[start:min(len(buf), start+len(rest))]); {
		case got == rest:
			return ProxyHeader
		case strings.HasPrefix(rest, got):
			return needMore
		}
	case end > start && (c == '\r' || c == '\n'):
		if r := endOfLine(buf, end, none); r != none {
			return r
		}
		return BadRequestLine
	case isBlank(c):
		return BadRequestLine
	}
	return BadMethod
}

// targetError returns the reason the target is not followed by a space.
func targetError(buf []byte, start, end int) Reason {
	switch c := buf[end]; c {
	case ' ', '\t':
		return BadRequestLine
	case '\r', '\n':
		if r := endOfLine(buf, end, none); r != none {
			return r
		}
		if start == end {
			return BadRequestLine
		}
		return BadVersion // an HTTP/0.9 request line
	}
	return ControlInTarget
}

// versionError classifies an invalid version in the request line. It returns ProxyHeader for a PROXY protocol
// line, and UnknownProtocol if the text at i ends the line and does not resemble an HTTP version.
func versionError(buf []byte, i int) Reason {
	const name = "http"
	end := skipVisible(buf[:min(len(buf), i+MaxMethod+1)], i)
	word := buf[i:end]
	switch {
	case bytes.HasPrefix(buf, []byte("PROXY TCP")):
		return ProxyHeader // version 1
	case len(word) == 0, len(word) > MaxMethod, bytes.IndexByte(word, '/') >= 0,
		len(word) >= len(name) && EqualFold(word[:len(name)], name):
		return BadVersion
	case end == len(buf):
		return needMore
	}
	switch endOfLine(buf, end, BadVersion) {
	case none:
		return UnknownProtocol
	case needMore:
		return needMore
	}
	return BadVersion
}

// finishRequest sets the properties that depend on the complete head.
func (r *Request) finishRequest(buf []byte) Reason {
	if reason := r.finish(buf); reason != none {
		return reason
	}
	switch {
	case r.Has(TransferEncoding):
		r.Framing = Chunked
	case r.ContentLength > 0:
		r.Framing = Length
	}
	return r.finishHost()
}

// finishHost checks Host (RFC 9112 section 3.2) and sets the authority.
func (r *Request) finishHost() Reason {
	i := r.Find(Host, 0)
	if i < 0 {
		if r.Minor > 0 {
			return MissingHost
		}
		return none
	}
	host := r.Value(i)
	if len(host) > 0 && !validAuthority(host) {
		return BadHost
	}
	if r.Form != AbsoluteForm && r.Form != AuthorityForm {
		r.authority = span{r.list[i].value, r.list[i].valueEnd}
		return none
	}
	return none // the target takes precedence over Host (RFC 9112 section 3.2.2)
}

// MethodName returns the method as received.
func (r *Request) MethodName() []byte { return r.bytes(r.method) }

// RawTarget returns the target as received.
func (r *Request) RawTarget() []byte { return r.bytes(r.target) }

// Path returns the path as received, without the query. In absolute-form it may be empty, which means "/", or "*" for
// OPTIONS without a query (RFC 9112 section 3.2.4). It is empty in authority-form, and "*" in asterisk-form.
func (r *Request) Path() []byte { return r.bytes(r.path) }

// Query returns the query string without the "?", and whether the target has one.
func (r *Request) Query() (query []byte, present bool) { return r.bytes(r.query), r.hasQuery }

// Authority returns the requested host and optional port as received, from the target or else from Host. It
// may be empty.
func (r *Request) Authority() []byte { return r.bytes(r.authority) }

type httpVersion struct{ major, minor uint8 }

// http11 is "HTTP/1.1" as a little-endian number, for a fast comparison.
const http11 = 'H' | 'T'<<8 | 'T'<<16 | 'P'<<24 | '/'<<32 | '1'<<40 | '.'<<48 | '1'<<56

// parseVersion parses the HTTP version at buf[i] and the line ending that follows it. next is the offset of the
// next line.
func parseVersion(buf []byte, i int) (v httpVersion, next int, r Reason) {
	if rest := buf[i:]; len(rest) >= 10 && binary.LittleEndian.Uint64(rest) == http11 && rest[8] == '\r' && rest[9] == '\n' {
		return httpVersion{1, 1}, i + 10, none
	}
	if i < len(buf) && isBlank(buf[i]) {
		return v, 0, BadRequestLine
	}
	v, i, r = versionAt(buf, i)
	if r != none {
		return v, 0, r
	}
	if i == len(buf) {
		return v, 0, needMore
	}
	other := BadVersion
	if isBlank(buf[i]) {
		other = BadRequestLine
	}
	return v, i + 2, endOfLine(buf, i, other)
}

// versionAt reads "HTTP/" DIGIT "." DIGIT (RFC 9112 section 2.3), which may be incomplete.
func versionAt(buf []byte, i int) (v httpVersion, next int, r Reason) {
	const form = "HTTP/0.0"
	for k := range len(form) {
		if i+k == len(buf) {
			return v, 0, needMore
		}
		c := buf[i+k]
		if form[k] == '0' && is(c, isDigit) || c == form[k] {
			continue
		}
		if c == '\r' || c == '\n' {
			if r := endOfLine(buf, i+k, none); r != none {
				return v, 0, r
			}
		}
		return v, 0, BadVersion
	}
	return httpVersion{buf[i+5] - '0', buf[i+7] - '0'}, i + len(form), none
}
