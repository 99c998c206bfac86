package http3conn

import "github.com/pyserve/pyserve/node/wire/http2"

// Headers are encoded without a dynamic table or Huffman coding (RFC 9204), so streams can encode
// concurrently and without allocating. Request headers are decoded by package qpack.

// sectionPrefix starts each header section and declares no dynamic table references (RFC 9204 section 4.5.1).
var sectionPrefix = []byte{0, 0}

// staticStatuses maps HTTP status codes to QPACK static table indexes (RFC 9204 appendix A).
var staticStatuses = map[int]uint64{
	103: 24, 200: 25, 304: 26, 404: 27, 503: 28, 100: 63, 204: 64, 206: 65, 302: 66, 400: 67, 403: 68, 421: 69, 425: 70, 500: 71,
}

const indexStatus = 24

// staticNames maps response header names to static table indexes.
var staticNames = map[string]uint64{
	"age": 2, "content-disposition": 3, "content-length": 4, "date": 6, "etag": 7, "last-modified": 10, "link": 11, "location": 12,
	"set-cookie": 14, "accept-ranges": 32, "access-control-allow-headers": 33, "access-control-allow-origin": 35, "cache-control": 36,
	"content-encoding": 42, "content-type": 44, "strict-transport-security": 56, "vary": 59, "x-content-type-options": 61,
	"x-xss-protection": 62, "access-control-allow-credentials": 73, "access-control-allow-methods": 76, "access-control-expose-headers": 79,
	"alt-svc": 83, "content-security-policy": 85, "server": 92, "timing-allow-origin": 93, "x-frame-options": 97,
}

// appendStatus appends the :status pseudo-header.
func appendStatus(dst []byte, status int) []byte {
	if i, ok := staticStatuses[status]; ok {
		return http2.AppendInteger(dst, 0xC0, 6, i)
	}
	digits := [3]byte{'0' + byte(status/100), '0' + byte(status/10%10), '0' + byte(status%10)}
	return http2.AppendString(http2.AppendInteger(dst, 0x50, 4, indexStatus), digits[:])
}

// appendField appends a header, lowercasing its name.
func appendField(dst, name, value []byte) []byte {
	var lower [64]byte
	if len(name) <= len(lower) {
		n := copy(lower[:], name)
		if i, ok := staticNames[string(toLower(lower[:n]))]; ok {
			return http2.AppendString(http2.AppendInteger(dst, 0x50, 4, i), value)
		}
	}
	dst = http2.AppendInteger(dst, 0x20, 3, uint64(len(name)))
	begin := len(dst)
	dst = append(dst, name...)
	toLower(dst[begin:])
	return http2.AppendString(dst, value)
}

func toLower(name []byte) []byte {
	for i, c := range name {
		if 'A' <= c && c <= 'Z' {
			name[i] = c + 'a' - 'A'
		}
	}
	return name
}
