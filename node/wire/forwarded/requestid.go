package forwarded

import (
	"encoding/binary"
	"encoding/hex"
	"math/rand/v2"
	"strings"
)

// maxRequestID is the longest X-Request-ID that is taken over, in bytes: it goes into logs and error pages.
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

// appendRequestID appends 128 random bits in hexadecimal. They have to be unique, not secret, so that the runtime's generator
// suffices.
func appendRequestID(dst []byte) []byte {
	var b [16]byte
	binary.LittleEndian.PutUint64(b[:8], rand.Uint64())
	binary.LittleEndian.PutUint64(b[8:], rand.Uint64())
	return hex.AppendEncode(dst, b[:])
}
