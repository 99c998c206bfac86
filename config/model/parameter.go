package model

import "strings"

// EncodeParameter percent-encodes a query parameter's name or value.
func EncodeParameter(text string) string { return encodeParameter(text, false) }

// EncodeSeparators is like [EncodeParameter], but preserves existing percent-encodings.
func EncodeSeparators(text string) string { return encodeParameter(text, true) }

func encodeParameter(text string, keepsEncodings bool) string {
	const digits = "0123456789ABCDEF"
	var out strings.Builder
	for _, c := range []byte(text) {
		if IsUnreserved(c) || strings.IndexByte("/:@!$'()*,?", c) >= 0 || keepsEncodings && c == '%' {
			out.WriteByte(c)
			continue
		}
		out.WriteByte('%')
		out.WriteByte(digits[c>>4])
		out.WriteByte(digits[c&15])
	}
	return out.String()
}

// IsUnreserved reports whether c is unreserved (RFC 3986 section 2.3).
func IsUnreserved(c byte) bool {
	return c >= '0' && c <= '9' || c|0x20 >= 'a' && c|0x20 <= 'z' || strings.IndexByte("-._~", c) >= 0
}
