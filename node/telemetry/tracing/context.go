package tracing

import (
	"encoding/binary"
	"encoding/hex"
	"math/rand/v2"
)

// TraceID identifies a trace. The zero value is invalid.
type TraceID [16]byte

// spanID identifies a span in its trace. The zero value is invalid.
type spanID [8]byte

// newTraceID returns 128 random bits. IDs must be unique but not secret, so math/rand suffices.
func newTraceID() (id TraceID) {
	binary.BigEndian.PutUint64(id[:8], rand.Uint64())
	binary.BigEndian.PutUint64(id[8:], rand.Uint64()|1) // never zero
	return id
}

func newSpanID() (id spanID) {
	binary.BigEndian.PutUint64(id[:], rand.Uint64()|1)
	return id
}

// spanContext is the content of a traceparent header.
type spanContext struct {
	trace   TraceID
	span    spanID
	sampled bool
	random  bool
}

// Layout of a version 00 traceparent: "00-" trace-id "-" parent-id "-" flags.
const (
	traceAt, spanAt, flagsAt = 3, 36, 53
	parentLength             = 55

	sampledFlag = 1
	// randomFlag marks a random trace ID (Trace Context Level 2). It is propagated but never set on new traces, because
	// OpenTelemetry for Go up to 1.41 discards a traceparent with flags 03.
	randomFlag = 2
)

// parseParent parses a traceparent. It accepts later versions, which may only append to the version 00 format.
func parseParent(b []byte) (c spanContext, ok bool) {
	if len(b) < parentLength || b[traceAt-1] != '-' || b[spanAt-1] != '-' || b[flagsAt-1] != '-' {
		return c, false
	}
	var version, flags [1]byte
	ok = decodeHex(version[:], b[:traceAt-1]) && decodeHex(c.trace[:], b[traceAt:spanAt-1]) &&
		decodeHex(c.span[:], b[spanAt:flagsAt-1]) && decodeHex(flags[:], b[flagsAt:parentLength])
	switch {
	case !ok, c.trace == TraceID{}, c.span == spanID{}, version[0] == 0xff:
		return spanContext{}, false
	case len(b) > parentLength && (version[0] == 0 || b[parentLength] != '-'):
		return spanContext{}, false
	}
	c.sampled, c.random = flags[0]&sampledFlag != 0, flags[0]&randomFlag != 0
	return c, true
}

// decodeHex decodes lowercase hex. Uppercase is invalid in traceparent.
func decodeHex(into, digits []byte) bool {
	for _, c := range digits {
		if 'A' <= c && c <= 'F' {
			return false
		}
	}
	_, err := hex.Decode(into, digits)
	return err == nil
}

func appendParent(out []byte, c spanContext) []byte {
	out = append(hex.AppendEncode(append(out, "00-"...), c.trace[:]), '-')
	out = append(hex.AppendEncode(out, c.span[:]), "-0"...)
	flags := byte('0')
	if c.random {
		flags += randomFlag
	}
	if c.sampled {
		flags += sampledFlag
	}
	return append(out, flags)
}
