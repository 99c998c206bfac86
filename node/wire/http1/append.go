package http1

import "math/bits"

// Text is the type constraint for names and values passed to the Append functions.
type Text interface{ ~string | ~[]byte }

// CheckName returns BadName or EmptyName if name is not a valid header name.
func CheckName[T Text](name T) error {
	if len(name) == 0 {
		return EmptyName
	}
	for i := range len(name) {
		if !is(name[i], inToken) {
			return BadName
		}
	}
	return nil
}

// CheckValue returns ControlInValue if value would not round-trip as a header value: if it contains a control
// character such as CR, LF or NUL, or leading or trailing whitespace. HTTP/2 can carry such values (RFC 9113
// section 10.3).
func CheckValue[T Text](value T) error {
	n := len(value)
	if n == 0 {
		return nil
	}
	if isBlank(value[0]) || isBlank(value[n-1]) {
		return ControlInValue
	}
	for i := range n {
		if !is(value[i], inValue) {
			return ControlInValue
		}
	}
	return nil
}

// CheckMethod returns BadMethod or MethodTooLong if method is invalid.
func CheckMethod[T Text](method T) error {
	if len(method) > MaxMethod {
		return MethodTooLong
	}
	if CheckName(method) != nil {
		return BadMethod
	}
	return nil
}

// checkTarget rejects characters that would terminate the target or request line. It does not validate the
// target's form.
func checkTarget[T Text](target T) error {
	for i := range len(target) {
		switch c := target[i]; {
		case c <= ' ' || c == 0x7F:
			return ControlInTarget
		case c == '#':
			return FragmentInTarget
		}
	}
	return nil
}

// AppendRequestLine appends "method path?query HTTP/1.1" and CRLF, omitting the "?" if hasQuery is false. If
// the result would be parsed differently, it returns dst unchanged and a [Reason]. The path is not otherwise
// validated, except that an empty path is BadTarget.
func AppendRequestLine[M, P, Q Text](dst []byte, method M, path P, query Q, hasQuery bool) ([]byte, error) {
	if err := CheckMethod(method); err != nil {
		return dst, err
	}
	if len(path) == 0 {
		return dst, BadTarget
	}
	if err := checkTarget(path); err != nil {
		return dst, err
	}
	out := append(dst, method...)
	out = append(out, ' ')
	out = append(out, path...)
	if hasQuery {
		if err := checkTarget(query); err != nil {
			return dst, err
		}
		out = append(out, '?')
		out = append(out, query...)
	}
	return append(out, " HTTP/1.1\r\n"...), nil
}

// AppendStatusLine appends "HTTP/1.1 status phrase" and CRLF. A proxy always sends its own version (RFC 9110
// section 2.5). On error it returns dst unchanged and a [Reason].
func AppendStatusLine[T Text](dst []byte, status int, phrase T) ([]byte, error) {
	if status < 100 || status > 999 {
		return dst, BadStatus
	}
	for i := range len(phrase) {
		if !is(phrase[i], inValue) {
			return dst, BadStatusLine
		}
	}
	dst = append(dst, "HTTP/1.1 "...)
	dst = append(dst, byte('0'+status/100), byte('0'+status/10%10), byte('0'+status%10), ' ')
	dst = append(dst, phrase...)
	return append(dst, "\r\n"...), nil
}

// AppendField appends a header line. On error it returns dst unchanged and the error from CheckName or
// CheckValue.
func AppendField[N, V Text](dst []byte, name N, value V) ([]byte, error) {
	if err := CheckName(name); err != nil {
		return dst, err
	}
	if err := CheckValue(value); err != nil {
		return dst, err
	}
	dst = append(dst, name...)
	dst = append(dst, ": "...)
	dst = append(dst, value...)
	return append(dst, "\r\n"...), nil
}

// AppendContentLength appends Content-Length. A negative n is written as 0.
func AppendContentLength(dst []byte, n int64) []byte {
	dst = append(dst, "Content-Length: "...)
	dst = appendDecimal(dst, uint64(max(n, 0)))
	return append(dst, "\r\n"...)
}

func appendDecimal(dst []byte, n uint64) []byte {
	var digits [20]byte
	i := len(digits)
	for {
		i--
		digits[i] = byte('0' + n%10)
		if n /= 10; n == 0 {
			return append(dst, digits[i:]...)
		}
	}
}

// AppendHeadEnd appends the empty line that terminates a head or trailer section.
func AppendHeadEnd(dst []byte) []byte { return append(dst, "\r\n"...) }

// MaxChunkHeader is the maximum length of a generated chunk header, in bytes.
const MaxChunkHeader = maxSizeDigits + len("\r\n")

// AppendChunkHeader appends the header for a chunk of size bytes. It appends nothing unless size is positive,
// because size 0 would end the body; see AppendLastChunk.
func AppendChunkHeader(dst []byte, size int64) []byte {
	if size <= 0 {
		return dst
	}
	for shift := (bits.Len64(uint64(size)) - 1) &^ 3; shift >= 0; shift -= 4 {
		dst = append(dst, "0123456789abcdef"[size>>shift&15])
	}
	return append(dst, "\r\n"...)
}

// PutChunkHeader writes the header for a chunk of size bytes at the end of space and returns its start index.
// If the data directly follows space, a single write can send both. MaxChunkHeader bytes are always enough.
// It writes nothing unless size is positive.
func PutChunkHeader(space []byte, size int64) int {
	if size <= 0 {
		return len(space)
	}
	i := len(space) - 2
	space[i], space[i+1] = '\r', '\n'
	for ; size > 0; size >>= 4 {
		i--
		space[i] = "0123456789abcdef"[size&15]
	}
	return i
}

// AppendChunkEnd appends the CRLF that follows chunk data.
func AppendChunkEnd(dst []byte) []byte { return append(dst, "\r\n"...) }

// AppendLastChunk appends the last chunk. Trailers and AppendHeadEnd must follow.
func AppendLastChunk(dst []byte) []byte { return append(dst, "0\r\n"...) }

// AppendTrailers appends the last chunk, the end-to-end trailers in t and the final CRLF.
func AppendTrailers(dst []byte, t *Fields) []byte {
	dst = AppendLastChunk(dst)
	for i := range t.List() {
		if !t.List()[i].Hop {
			dst = t.AppendLine(dst, i)
		}
	}
	return AppendHeadEnd(dst)
}
