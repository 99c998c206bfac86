package grpcweb

import (
	"strconv"
	"time"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// units maps Grpc-Timeout unit suffixes to durations
// (https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md).
var units = map[byte]time.Duration{
	'H': time.Hour, 'M': time.Minute, 'S': time.Second, 'm': time.Millisecond, 'u': time.Microsecond, 'n': time.Nanosecond,
}

// maxTimeout is the longest supported timeout. Longer ones are ignored.
const maxTimeout = 365 * 24 * time.Hour

// Timeout returns the client's timeout for the call. It returns false if the header is missing or invalid.
func Timeout(r *http1.Request, p Protocol) (time.Duration, bool) {
	value, most, unit := r.EndToEnd(TimeoutField(p)), 10, time.Millisecond
	if len(value) == 0 { // ParseUint would allocate an error
		return 0, false
	}
	if p == Web || p == WebText {
		most, unit, value = 8, units[value[len(value)-1]], value[:len(value)-1]
	}
	n, err := strconv.ParseUint(string(value), 10, 64)
	if err != nil || len(value) > most || unit == 0 || n > uint64(maxTimeout/unit) {
		return 0, false
	}
	return time.Duration(n) * unit, true
}

// TimeoutField returns the name of the protocol's timeout header.
func TimeoutField(p Protocol) string {
	if p == Web || p == WebText {
		return "grpc-timeout"
	}
	return fieldTimeout
}

// AppendTimeout appends the timeout header for the remaining time, at least one millisecond.
func AppendTimeout(out []byte, p Protocol, left time.Duration) []byte {
	// Round up: if the backend timed out before the node, the client would get UNAVAILABLE.
	ms := strconv.AppendInt(make([]byte, 0, 20), max((left+time.Millisecond-1).Milliseconds(), 1), 10)
	if p == Web || p == WebText {
		return appendTimeout(out, ms)
	}
	return appendLine(out, fieldTimeout, ms)
}
