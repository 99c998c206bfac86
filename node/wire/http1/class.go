package http1

import (
	"bytes"
	"encoding/binary"
	"math/bits"
)

// Byte classes, one bit each.
const (
	inToken    = 1 << iota // tchar (RFC 9110 section 5.6.2)
	underscore             // "_", which CGI programs treat like "-"
	inHost                 // valid in a host name; stricter than RFC 3986, see ../DESIGN.md
	inScheme               // RFC 3986 section 3.1
	isHex
	isDigit
	inValue // valid in header values (RFC 9110 section 5.5), including space and tab
)

// classes maps each byte to its classes.
var classes = func() (table [256]uint8) {
	set := func(bytes string, class uint8) {
		for i := range len(bytes) {
			table[bytes[i]] |= class
		}
	}
	const digits, letters = "0123456789", "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
	set(letters+digits+"!#$%&'*+-.^_`|~", inToken)
	set("_", underscore)
	set(letters+digits+"-._~", inHost)
	set(letters+digits+"+-.", inScheme)
	set(digits+"abcdefABCDEF", isHex)
	set(digits, isDigit)
	for c := range table {
		if c >= ' ' && c != 0x7F || c == '\t' {
			table[c] |= inValue
		}
	}
	return table
}()

func is(c byte, class uint8) bool { return classes[c]&class != 0 }

// unhex returns the value of a hexadecimal digit.
func unhex(c byte) byte {
	if c <= '9' {
		return c - '0'
	}
	return c&^0x20 - 'A' + 10
}

// The functions below test eight bytes at once, setting the high bit of each matching byte. Only the lowest
// match is reliable, because subtraction borrows from higher bytes.
const (
	ones  = 0x0101010101010101
	highs = 0x8080808080808080
	// caseBits selects the ASCII case bit of each byte.
	caseBits = 0x20 * ones
)

// belowOrDel marks, by setting their high bit, the bytes of x that are DEL or less than limit. limit must be at
// most 0x80.
func belowOrDel(x uint64, limit byte) uint64 {
	del := x ^ 0x7F*ones
	return ((x-uint64(limit)*ones)&^x | (del-ones)&^del) & highs
}

// skipText returns the index of the first control character at or after i, including tab and DEL, or len(b).
func skipText(b []byte, i int) int {
	for rest := b[i:]; len(rest) >= 8; rest = rest[8:] {
		if found := belowOrDel(binary.LittleEndian.Uint64(rest), ' '); found != 0 {
			return i + bits.TrailingZeros64(found)>>3
		}
		i += 8
	}
	for i < len(b) && b[i] >= ' ' && b[i] != 0x7F {
		i++
	}
	return i
}

// skipVisible is like skipText, but also stops at a space.
func skipVisible(b []byte, i int) int {
	for rest := b[i:]; len(rest) >= 8; rest = rest[8:] {
		if found := belowOrDel(binary.LittleEndian.Uint64(rest), ' '+1); found != 0 {
			return i + bits.TrailingZeros64(found)>>3
		}
		i += 8
	}
	for i < len(b) && b[i] > ' ' && b[i] != 0x7F {
		i++
	}
	return i
}

// skipToken returns the index of the first non-token byte at or after i, or len(b).
func skipToken(b []byte, i int) int {
	for i < len(b) && is(b[i], inToken) {
		i++
	}
	return i
}

func isToken(b []byte) bool { return len(b) > 0 && skipToken(b, 0) == len(b) }

// EqualFold reports whether b equals lower under ASCII case folding. lower must be lower case.
func EqualFold(b []byte, lower string) bool {
	if len(b) != len(lower) {
		return false
	}
	for i := range len(b) {
		if lowerByte(b[i]) != lower[i] {
			return false
		}
	}
	return true
}

// equalFoldBytes reports whether a and b are equal under ASCII case folding.
func equalFoldBytes(a, b []byte) bool {
	if len(a) != len(b) {
		return false
	}
	for i := range len(a) {
		if lowerByte(a[i]) != lowerByte(b[i]) {
			return false
		}
	}
	return true
}

func lowerByte(c byte) byte {
	if 'A' <= c && c <= 'Z' {
		c += 'a' - 'A'
	}
	return c
}

// trim removes leading and trailing optional whitespace (RFC 9110 section 5.6.3).
func trim(b []byte) []byte {
	for len(b) > 0 && isBlank(b[0]) {
		b = b[1:]
	}
	for len(b) > 0 && isBlank(b[len(b)-1]) {
		b = b[:len(b)-1]
	}
	return b
}

func isBlank(c byte) bool { return c == ' ' || c == '\t' }

// WithoutPort returns the host part of an authority, keeping IPv6 brackets.
func WithoutPort(authority []byte) []byte {
	if colon := bytes.LastIndexByte(authority, ':'); colon > bytes.LastIndexByte(authority, ']') {
		return authority[:colon]
	}
	return authority
}

// NextElement splits the first element off a comma-separated list (RFC 9110 section 5.6.1) and trims it. It skips empty
// elements, and returns a nil element at the end of the list. It does not recognize quoted strings, so it suits only
// lists of tokens or addresses.
func NextElement(list []byte) (element, rest []byte) {
	for len(list) > 0 {
		end := 0
		for end < len(list) && list[end] != ',' {
			end++
		}
		element, list = trim(list[:end]), list[min(end+1, len(list)):]
		if len(element) > 0 {
			return element, list
		}
	}
	return nil, nil
}
