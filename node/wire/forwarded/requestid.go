package forwarded

import (
	"encoding/binary"
	"math/rand/v2"
	"strings"
)

// maxRequestID limits the length of an incoming X-Request-ID, which ends up in logs and error pages.
const maxRequestID = 128

func validRequestID(id []byte) bool {
	if len(id) == 0 || len(id) > maxRequestID {
		return false
	}
	for _, c := range id {
		switch {
		case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9':
		case strings.IndexByte("-_.~:/+=@", c) >= 0:
		default:
			return false
		}
	}
	return true
}

// NewRequestID returns a random request ID.
func NewRequestID() string { return string(appendRequestID(make([]byte, 0, 32))) }

// appendRequestID appends 128 random bits in hex. IDs must be unique but not secret, so math/rand suffices.
func appendRequestID(dst []byte) []byte {
	for range 2 {
		random := rand.Uint64()
		dst = binary.LittleEndian.AppendUint64(dst, hexDigits(random))
		dst = binary.LittleEndian.AppendUint64(dst, hexDigits(random>>4))
	}
	return dst
}

// hexDigits converts the low four bits of each byte to a hex digit, eight at a time.
func hexDigits(x uint64) uint64 {
	const ones = 0x0101010101010101
	x &= 0xf * ones
	isLetter := (x + 6*ones) >> 4 & ones
	return x + '0'*ones + isLetter*('a'-'0'-10)
}
