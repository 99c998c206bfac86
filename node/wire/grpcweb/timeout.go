package grpcweb

import (
	"strconv"
	"time"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// units are those of Grpc-Timeout (https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md).
var units = map[byte]time.Duration{
	'H': time.Hour, 'M': time.Minute, 'S': time.Second, 'm': time.Millisecond, 'u': time.Microsecond, 'n': time.Nanosecond,
}

// longest is the longest timeout that has an effect.
const longest = 365 * 24 * time.Hour

// Timeout returns how long the client waits for a call. It returns false if the client does not say, or not in a valid form.
func Timeout(r *http1.Request, p Protocol) (time.Duration, bool) {
	value, most, unit := r.EndToEnd(TimeoutField(p)), 10, time.Millisecond
	if p == Web || p == WebText {
		if most = 8; len(value) > 0 {
			unit = units[value[len(value)-1]]
			value = value[:len(value)-1]
		}
	}
	n, err := strconv.ParseUint(string(value), 10, 64)
	if err != nil || len(value) > most || unit == 0 || n > uint64(longest/unit) {
		return 0, false
	}
	return time.Duration(n) * unit, true
}

// TimeoutField returns the name of the field with the timeout.
func TimeoutField(p Protocol) string {
	if p == Web || p == WebText {
		return "grpc-timeout"
	}
	return fieldTimeout
}

// AppendTimeout appends the line of that field for the time that is left, at least a millisecond.
func AppendTimeout(out []byte, p Protocol, left time.Duration) []byte {
	// Rounded up: if the backend gave up before the node's deadline, the client would get UNAVAILABLE.
	ms := strconv.AppendInt(make([]byte, 0, 20), max((left+time.Millisecond-1).Milliseconds(), 1), 10)
	if p == Web || p == WebText {
		return appendTimeout(out, ms)
	}
	return appendLine(out, fieldTimeout, ms)
}
