package requesthead

import (
	"bytes"
	"strconv"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// Unknown is the length of a body that has not been fully received.
const Unknown = -1

// maxDigits exceeds the number of digits in any valid Content-Length.
const maxDigits = 40

// Length returns the declared Content-Length, or Unknown.
func (b *Builder) Length() int64 {
	if b.lengths == 0 {
		return Unknown
	}
	n, err := strconv.ParseUint(string(b.length), 10, 63)
	if err != nil {
		return Unknown
	}
	return int64(n)
}

// Method returns the request method, which has not necessarily been validated.
func (b *Builder) Method() []byte { return b.pseudo[method] }

// Protocol returns the protocol of an extended CONNECT (RFC 8441, RFC 9220), or nil.
func (b *Builder) Protocol() []byte {
	if b.given[protocol] {
		return b.pseudo[protocol]
	}
	return nil
}

// ExpectsContinue reports whether the client waits for a 100 response before sending its body.
func (b *Builder) ExpectsContinue() bool { return b.expects }

// Finish appends the HTTP/1.1 request head to dst, without the final empty line. body is the length of the fully
// received body, or Unknown. The error is ErrMalformed or an [http1.Reason]; with a Reason, the head is usable
// only for the error response.
func (b *Builder) Finish(dst []byte, body int64) ([]byte, error) {
	if b.malformed || !b.isWellFormed() {
		return dst, ErrMalformed
	}
	b.checkLength(body)
	dst = b.appendRequestLine(dst)
	if len(b.pseudo[authority]) == 0 {
		b.reject(http1.MissingHost) // http and https URLs require an authority
	}
	dst = b.append(dst, "Host", b.pseudo[authority])
	dst = append(dst, b.lines...)
	if b.full {
		dst = b.append(dst, "Accept", b.accept)
	}
	if len(b.cookie) > 0 {
		dst = b.append(dst, "Cookie", b.cookie)
	}
	dst = b.appendFraming(dst, body)
	if b.rejected != 0 {
		return dst, b.rejected
	}
	return dst, nil
}

// isWellFormed reports whether the pseudo-headers satisfy RFC 9113 section 8.3.1 and RFC 9114 section 4.3.1.
// Host is used if :authority is missing.
func (b *Builder) isWellFormed() bool {
	p := &b.pseudo
	if len(p[authority]) == 0 {
		p[authority] = append(p[authority], b.host...)
	}
	switch {
	case b.full:
		return true // a missing pseudo-header may have been discarded
	case b.hosts > 1, b.hosts == 1 && !isSameHost(p[authority], b.host, p[scheme]):
		return false
	case string(p[method]) == "CONNECT" && !b.given[protocol]:
		return !b.given[path] && !b.given[scheme] && b.given[authority] && len(p[authority]) > 0
	}
	return len(p[method]) > 0 && (string(p[scheme]) == "http" || string(p[scheme]) == "https") &&
		(bytes.HasPrefix(p[path], []byte("/")) || string(p[path]) == "*")
}

// isSameHost reports whether a and b name the same host, ignoring case and the default port (RFC 9110 section
// 4.2.3).
func isSameHost(a, b, scheme []byte) bool {
	return bytes.EqualFold(withoutDefaultPort(a, scheme), withoutDefaultPort(b, scheme))
}

func withoutDefaultPort(authority, scheme []byte) []byte {
	port := ":80"
	if string(scheme) == "https" {
		port = ":443"
	}
	return bytes.TrimSuffix(bytes.TrimSuffix(authority, []byte(port)), []byte(":"))
}

// checkLength validates the declared Content-Length (RFC 9113 section 8.1.1, RFC 9114 section 4.1.2).
func (b *Builder) checkLength(body int64) {
	if b.lengths == 0 {
		return
	}
	switch n := b.Length(); {
	case n == Unknown:
		b.reject(http1.BadContentLength)
	case body != Unknown && body != n:
		b.reject(http1.Truncated)
	}
}

// appendRequestLine appends a parsable request line, even for an invalid method or target. An extended
// CONNECT becomes a GET.
func (b *Builder) appendRequestLine(dst []byte) []byte {
	verb, target := b.pseudo[method], b.pseudo[path]
	switch {
	case b.given[protocol] && string(verb) != "CONNECT":
		b.reject(http1.BadMethod) // RFC 8441 section 4
	case b.given[protocol]:
		verb = []byte("GET")
	case string(verb) == "CONNECT":
		target = b.pseudo[authority]
	}
	out, err := http1.AppendRequestLine(dst, verb, target, "", false)
	if err != nil {
		b.reject(err)
		out, _ = http1.AppendRequestLine(dst, "GET", "/", "", false) // never fails
	}
	return out
}

// append appends a header line, or rejects the request if the value is invalid.
func (b *Builder) append(dst []byte, name string, value []byte) []byte {
	out, err := http1.AppendField(dst, name, value)
	if err != nil {
		b.reject(err)
	}
	return out
}

// appendFraming appends the headers that frame the body for the backend.
func (b *Builder) appendFraming(dst []byte, body int64) []byte {
	if body == Unknown {
		body = b.Length()
	}
	switch {
	case b.given[protocol]:
	case body > 0 || b.lengths > 0 || body == 0 && HasContent(b.pseudo[method]):
		return http1.AppendContentLength(dst, body)
	case body == Unknown:
		if len(b.announce) > 0 {
			dst = b.append(dst, "Trailer", b.announce)
		}
		return b.append(dst, "Transfer-Encoding", []byte("chunked"))
	}
	return dst
}

// HasContent reports whether requests with this method usually have a body. If the body is empty, such
// requests are sent with Content-Length: 0 (RFC 9110 section 8.6), since some servers otherwise respond with
// 411.
func HasContent(method []byte) bool {
	return string(method) == "POST" || string(method) == "PUT" || string(method) == "PATCH"
}
