package http2

import (
	"bytes"

	"github.com/pyserve/pyserve/node/wire/http1"
)

const usualUrgency, leastUrgent = 3, 7

// urgency returns the urgency requested by the client (RFC 9218 section 4.1). The Priority header is ignored in
// requests relayed by another proxy.
func urgency(request *Fields) uint8 {
	priority, _ := request.find("priority")
	if len(priority) == 0 {
		return usualUrgency
	}
	for _, name := range [...]string{"via", "forwarded", "x-forwarded-for"} {
		if _, relayed := request.find(name); relayed {
			return usualUrgency
		}
	}
	for member := range bytes.SplitSeq(priority, []byte(",")) {
		member = bytes.TrimSpace(member)
		if len(member) == len("u=0") && string(member[:2]) == "u=" && member[2] >= '0' && member[2] <= '0'+leastUrgent {
			return member[2] - '0'
		}
	}
	return usualUrgency
}

// validTrailer reports whether request trailers are valid and within limits.
func validTrailer(f *Fields) bool {
	size := 0
	for i := range f.Len() {
		name, value := f.At(i)
		if !validName(name) || http1.CheckValue(value) != nil {
			return false
		}
		size += len(name) + len(value) + len(": \r\n")
	}
	return !f.TooLarge && f.Len() <= http1.MaxTrailers && size <= http1.MaxTrailer-len("\r\n")
}
